#!/bin/sh
# Completes the files of the machine "bookworm" in the directory $1. Only the lab of fail2ban starts it, with jails of its own.
set -eu
rm "$1"/etc/fail2ban/jail.d/* "$1"/etc/systemd/system/multi-user.target.wants/fail2ban.service
ln -s /dev/null "$1"/etc/systemd/system/fail2ban.service
