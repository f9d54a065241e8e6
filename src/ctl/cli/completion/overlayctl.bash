# shellcheck shell=bash
_overlayctl() {
    local line=${COMP_LINE:0:COMP_POINT} words
    # COMP_WORDS would not do, because Bash splits ssh://root@node1 and name=web.
    read -ra words <<<"${line//[\"\']/}"
    [[ $line != *[[:space:]] ]] || words+=("")
    mapfile -t COMPREPLY < <("${1/#\~/$HOME}" complete -- "${words[@]:1}" 2>/dev/null | cut -f 1)
    if [[ ${COMPREPLY[0]-} == :files ]]; then
        COMPREPLY=()
        compopt -o default 2>/dev/null
        return
    fi
    # Bash replaces only its own word, which is the end of ours.
    COMPREPLY=("${COMPREPLY[@]#"${words[-1]%"$2"}"}")
    [[ ${COMPREPLY[0]-} != *= ]] || compopt -o nospace 2>/dev/null
}
complete -F _overlayctl overlayctl
