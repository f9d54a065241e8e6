# packaging/rpm builds this from the files of the Debian package.

# The programs are complete, and may be of another architecture.
%global __os_install_post %{nil}
%global debug_package %{nil}
%global _build_id_links none
# Every rpm reads this.
%global _binary_payload w9.gzdio
%global started overlayd.service overlayd-docker.socket overlayd-docker.service

Name: overlayd
Version: %{package_version}
Release: %{package_release}
Summary: Overlay's agent, which runs on every node
License: Apache-2.0
Requires: nftables
AutoReqProv: no

%description
Overlay connects containers on many Linux hosts by one network, without
Kubernetes and without Docker Swarm. This package contains the agent, overlayd,
and its command line, overlayctl.

%install
cp -a %{payload}/. %{buildroot}
find %{buildroot}/usr ! -type d -printf '/usr/%%P\n' >%{_topdir}/list

%post
if selinuxenabled 2>/dev/null; then
    semodule -i /usr/share/overlay/selinux/overlayd.cil && restorecon -Ri /run/overlay /run/overlay-docker ||
        echo "overlayd: SELinux may keep proxies and fail2ban from the agent's sockets" >&2
fi
[ "$1" != 1 ] || systemctl --quiet enable %{started} overlayd-shutdown.service
if [ -d /run/systemd/system ]; then
    systemctl daemon-reload
    if [ "$1" = 1 ]; then
        systemctl start %{started} || :
        # It starts after multi-user.target, and that may wait for the boot script which runs this.
        systemctl start --no-block overlayd-shutdown.service
    else
        systemctl try-restart overlayd.service overlayd-docker.service || :
    fi
fi

%preun
if [ "$1" = 0 ]; then
    systemctl --quiet disable --now %{started} overlayd-shutdown.service || :
    systemctl stop overlayd-dns.service || :
    # Nobody could stop the data path later. The node's state stays. rpm may run this script in a network namespace of its own.
    systemd-run --quiet --wait --collect /usr/bin/overlayd cleanup --keep-state ||
        echo "overlayd: parts of the data path are left; a reboot removes them" >&2
    systemctl clean --what=fdstore overlayd.service 2>/dev/null || :
    if selinuxenabled 2>/dev/null; then semodule -r overlayd && restorecon -Ri /run/overlay /run/overlay-docker || :; fi
fi

%postun
[ ! -d /run/systemd/system ] || systemctl daemon-reload

%files -f %{_topdir}/list
%dir /etc/overlay
%config(noreplace) /etc/overlay/overlayd.toml
