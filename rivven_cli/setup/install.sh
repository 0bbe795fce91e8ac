#!/bin/sh
# Installs this folder as the service `rivven`, or applies its change to that service. Run it as root on the node's host:
#
#     sh install.sh [PATH]     PATH is the installed command: by default the service's, or /opt/rivven/bin/rivven.
set -eu
umask 077

# `rivven setup` writes here what the folder is: a plain new node, one with a job, a restore, or a change.
kind=plain
folder=$(cd -- "$(dirname -- "$0")" && pwd)
unit=/etc/systemd/system/rivven.service
state_directories="/var/lib/rivven /var/lib/rivven/data /var/lib/rivven-keys"
rivven=${1:-$(sed -n 's/^ExecStart=\([^ ]*\) server.*/\1/p' "$unit" 2>/dev/null || true)}
rivven=${rivven:-/opt/rivven/bin/rivven}
cd /

fail() {
    printf 'install.sh: %s\n  hint: %s\n' "$1" "$2" >&2
    exit 1
}

as_service() {
    setpriv --reuid rivven --regid rivven --clear-groups env -i PATH="$PATH" "$@"
}

[ "$(id -u)" = 0 ] || fail "only root can install a service" "run it with sudo"
for program in systemctl useradd setpriv; do
    command -v "$program" >/dev/null || fail "$program was not found" "use a Linux host with systemd, and root's PATH"
done
case $rivven in
    /home/* | ~root/* | /tmp/* | /var/tmp/*)
        fail "the unit hides the directory of $rivven from the service" "install the package in /opt/rivven" ;;
    [!/]* | *[!A-Za-z0-9/._-]*)
        fail "$rivven is not an absolute path of letters, digits and . _ -" "install the package in /opt/rivven" ;;
esac
[ -x "$rivven" ] || fail "$rivven was not found" "install the package there, or run: sh $0 PATH_OF_THE_COMMAND"
"$rivven" setup --help | grep -q -e --apply ||
    fail "$rivven is older than this folder, so nothing was changed" "upgrade this node first: see docs/operate/upgrade.md"

# The unit would mount such a volume over the restored keys and data.
if [ "$kind" = restore ]; then
    for path in $state_directories; do
        if findmnt --fstab --mountpoint "$path" >/dev/null 2>&1 && ! mountpoint -q "$path"; then
            fail "$path is in /etc/fstab but not mounted, so nothing was changed" "mount it, and run this again"
        fi
    done
fi

if [ "$kind" != plain ] && [ -f "$unit" ] && [ -f /etc/rivven/rivven.yaml ]; then
    exec "$rivven" setup --apply "$folder"
fi
[ "$kind" != change ] || fail "this folder changes an installed node, and this host has none" "copy it to its own host"
if [ -f "$unit" ] && diff -r -x cluster-id "$folder/etc" /etc/rivven >/dev/null 2>&1; then
    fail "/etc/rivven already exists with this folder's files, so nothing was changed" "run: systemctl start rivven"
fi
for path in /etc/rivven "$unit"; do
    if [ -e "$path" ] || [ -L "$path" ]; then
        fail "$path already exists, so nothing was changed" \
            "it is from another setup, or was changed since. To discard that node and its data, see 'Start again' in docs/reference/setup.md"
    fi
done
# The new configuration would encrypt another broker's data, which cannot be undone. An empty volume is fine.
for path in $state_directories; do
    if [ -d "$path" ] && [ -n "$(find "$path/" -mindepth 1 -maxdepth 1 ! -name lost+found ! -name data)" ]; then
        fail "$path is not empty, so nothing was changed" "this script installs only a new node: move those files away"
    fi
done

id rivven >/dev/null 2>&1 || useradd --system --user-group --home-dir /var/lib/rivven --shell /usr/sbin/nologin rivven
install -d -m 700 -o rivven -g rivven $state_directories

mkdir /etc/rivven
# After a failure, this script must be able to run again.
trap 'rm -rf /etc/rivven "$unit"' EXIT
trap 'exit 1' HUP INT TERM
cp -R "$folder/etc/." /etc/rivven
chown -R rivven:rivven /etc/rivven
chmod 755 /etc/rivven
# Before its restore, a node rightly fails the checks of its data.
[ "$kind" = restore ] || as_service "$rivven" config check /etc/rivven/rivven.yaml >/dev/null ||
    fail "the check as the user rivven failed, so the service was not installed" "fix the error above, and run this again"
sed "s,/opt/rivven/bin/rivven,$rivven," "$folder/rivven.service" >"$unit"
chmod 644 "$unit"
if [ "$kind" != plain ]; then
    trap - EXIT
    exec "$rivven" setup --apply "$folder"
fi
systemctl --quiet enable rivven
trap - EXIT

if grep -q '^cluster:' /etc/rivven/rivven.yaml; then
    # A new node waits for the others, which may not be installed yet.
    systemctl --no-block start rivven
    echo "The service rivven is installed. It serves clients once all nodes have started."
else
    systemctl start rivven ||
        fail "the service is installed, but did not start" "see journalctl -u rivven, and then run: systemctl start rivven"
    echo "The service rivven is installed and running."
fi
