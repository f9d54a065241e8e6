#compdef overlayctl
_overlayctl() {
    local -a lines
    lines=(${(f)"$(${(Q)~words[1]} complete -- "${(@Q)words[2,CURRENT-1]}" "$PREFIX" 2>/dev/null)"})
    if [[ $lines[1] == :files ]]; then
        compset -P '--*='
        _files
        return
    fi
    lines=("${(@)${(@)lines//:/\\:}//$'\t'/:}")
    local -a keys=(${(M)lines:#*=}) others=(${lines:#*=})
    _describe overlayctl others -- keys -S ''
}
if [[ $funcstack[1] == _overlayctl ]]; then
    _overlayctl "$@"
else
    compdef _overlayctl overlayctl
fi
