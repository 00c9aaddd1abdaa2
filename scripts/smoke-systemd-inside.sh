#!/bin/bash
# smoke-systemd-inside.sh WORK CLEAN: the part of smoke-package.sh --systemd that runs in private namespaces.
# Internal.
set -eu
work=$1 clean=$2
. "$(dirname "$0")/smoke-root.sh"
make_root
. "$(dirname "$0")/smoke-boot.sh"
boot

eventually "systemd has booted the machine" 'systemctl is-active basic.target'
shell "dpkg installs the package" 'dpkg --force-unsafe-io -i /mnt/first.deb'
shell "the service runs and has mounted" 'systemctl is-active hekafsd && grep -q " /etc/hekafs fuse.hekafs " /proc/mounts'
shell "hfs_config serve bootstraps a filesystem" 'hfs_config serve --bootstrap && hfs_config init'
eventually "the filesystem is healthy" 'test -e /etc/hekafs/.hekafs/healthy'
shell "the filesystem is writable" 'echo kept >/etc/hekafs/file'
shell "no unit failed" 'systemctl --failed --no-legend; [ -z "$(systemctl --failed --no-legend | grep hekafs)" ]'


main_pid='systemctl show --property MainPID --value hekafsd'
shell "hekafsd is killed" "$main_pid >/tmp/pid && kill -KILL \$(cat /tmp/pid)"
eventually "systemd restarts hekafsd, and the files are there" "[ \$($main_pid) != \$(cat /tmp/pid) ] && test -e /etc/hekafs/.hekafs/healthy && grep kept /etc/hekafs/file"
shell "hekafsd hangs" 'mkdir /run/systemd/system/hekafsd.service.d && printf "[Service]\nWatchdogSec=3\n" >/run/systemd/system/hekafsd.service.d/soon.conf &&
	systemctl daemon-reload && systemctl restart hekafsd'" && $main_pid >/tmp/pid && kill -STOP \$(cat /tmp/pid)"
eventually "the watchdog restarts hekafsd" "[ \$($main_pid) != \$(cat /tmp/pid) ] && test -e /etc/hekafs/.hekafs/healthy && grep kept /etc/hekafs/file"

shell "systemctl stop leaves no mount or process" 'rm /run/systemd/system/hekafsd.service.d/soon.conf && systemctl daemon-reload && systemctl stop hekafsd && ! grep -E "fuse.(hekafs|glusterfs)" /proc/mounts && ! pgrep -l "gluster(fs|fsd)$"'
cat >"$work/debs/reader.service" <<'UNIT'
[Unit]
RequiresMountsFor=/etc/hekafs
Wants=hekafsd.service
After=hekafsd.service
[Service]
Type=oneshot
ExecStart=/bin/grep kept /etc/hekafs/file
UNIT
shell "a dependent unit can read the configuration, as in INSTALL.md" 'cp /mnt/reader.service /run/systemd/system && systemctl daemon-reload && systemctl start reader'

shell "a client holds a lock" 'setsid flock /etc/hekafs/lock sh -c "exec 3>/etc/hekafs/open; while echo line >&3; do sleep 0.1; done" >/dev/null 2>&1 & until [ -s /etc/hekafs/open ]; do sleep 0.1; done; ! flock -n /etc/hekafs/lock true'
shell "dpkg upgrades the package" "$main_pid >/tmp/pid && dpkg --force-unsafe-io -i /mnt/second.deb"
shell "the new program runs" 'hfs_config status --json | grep -qE "\"version\": ?\"[^\"]*[+]next\""'
client_survives='! flock -n /etc/hekafs/lock true && lines=$(wc -l </etc/hekafs/open) && until [ "$(wc -l </etc/hekafs/open)" -gt "$lines" ]; do sleep 0.1; done'
shell "the lock is held, and the file is written to" "$client_survives"
shell "a reload with invalid settings fails and changes nothing" 'cp /etc/hekafs.conf /tmp/conf && echo "nonsense = 1" >>/etc/hekafs.conf && ! systemctl reload hekafsd && ! hfs_config reload 2>/tmp/why && grep nonsense /tmp/why && cp /tmp/conf /etc/hekafs.conf'
shell "two reloads in a row succeed" 'systemctl reload hekafsd && systemctl reload hekafsd && ! flock -n /etc/hekafs/lock true'
shell "the PID is unchanged" "[ \$($main_pid) = \$(cat /tmp/pid) ]"
shell "a restart, too, keeps the lock and the open file" "systemctl restart hekafsd && [ \$($main_pid) != \$(cat /tmp/pid) ] && $client_survives"
shell "hekafsd is killed again" "$main_pid >/tmp/pid && kill -KILL \$(cat /tmp/pid)"
eventually "the lock and the open file survive" "[ \$($main_pid) != \$(cat /tmp/pid) ] && $client_survives && pkill -f '[w]hile echo line'"
eventually "healthy again" 'test -e /etc/hekafs/.hekafs/healthy'

shell "glusterd loses its files" 'gluster system:: uuid get >/tmp/uuid && systemctl stop glusterd && find /var/lib/glusterd -mindepth 1 -delete && systemctl start glusterd && ! gluster system:: uuid get | cmp - /tmp/uuid'
shell "repair-glusterd restarts the unit with its UUID" 'hfs_config repair-glusterd && systemctl is-active glusterd && gluster system:: uuid get | cmp - /tmp/uuid'
eventually "healthy after the repair" 'test -e /etc/hekafs/.hekafs/healthy && grep kept /etc/hekafs/file'
shell "reset-identity restarts both units with a new UUID" 'hfs_config reset-identity --force --yes && systemctl is-active glusterd && systemctl is-active hekafsd && ! gluster system:: uuid get | cmp - /tmp/uuid'
shell "the archived brick can be recovered" 'hfs_config recover --yes --from "$(dirname /var/lib/hekafs/retired/*/.glusterfs)"'
eventually "healthy after the recovery" 'test -e /etc/hekafs/.hekafs/healthy && grep kept /etc/hekafs/file'

shell "umount stops a daemon started from fstab" 'systemctl stop hekafsd && echo "hekafs /etc/hekafs hekafs _netdev,nofail 0 0" >>/etc/fstab && systemctl daemon-reload && mount /etc/hekafs &&
	systemctl is-active hekafsd etc-hekafs.mount && umount /etc/hekafs && ! systemctl is-active hekafsd'
shell "the mount unit starts the service" 'systemctl start etc-hekafs.mount && systemctl is-active hekafsd'
eventually "healthy" 'test -e /etc/hekafs/.hekafs/healthy'
shell "removing the package stops the daemon" 'dpkg -r hekafs && ! grep fuse.hekafs /proc/mounts && ! pgrep -f "lib/hekafs/[d]ist"'
shell "dpkg reinstalls the package with /etc under git" 'git init -q /etc && dpkg --force-unsafe-io -i /mnt/first.deb && grep -x /hekafs/ /etc/.gitignore'
shell "a daemon runs outside the service" 'systemctl disable --now hekafsd && hekafsd --daemonize && cat /run/hekafs/hekafsd.pid >/tmp/pid'
shell "an upgrade reloads that daemon" 'dpkg --force-unsafe-io -i /mnt/second.deb && [ "$(cat /run/hekafs/hekafsd.pid)" = "$(cat /tmp/pid)" ] && [ /proc/$(cat /tmp/pid)/exe -ef /usr/lib/hekafs/bin/node ] && ! systemctl is-active hekafsd'
eventually "healthy after the upgrade" 'test -e /etc/hekafs/.hekafs/healthy && grep kept /etc/hekafs/file'
shell "removing the package stops that daemon before it removes the ignore rule" 'dpkg -r hekafs && ! grep fuse.hekafs /proc/mounts && ! pgrep -f "lib/hekafs/[d]ist" && ! grep -x /hekafs/ /etc/.gitignore'
shell "no unit has failed" 'systemctl --failed --no-legend && [ -z "$(systemctl --failed --no-legend | grep hekafs)" ]'
inside systemctl poweroff >/dev/null 2>&1 || true
tries=0
while kill -0 "$booted" 2>/dev/null; do
	tries=$((tries + 1))
	[ $tries -lt 300 ] || {
		echo "✘ the machine is not off after 30 s" && tail -n 40 "$work/console"
		exit 1
	}
	sleep 0.1
done
echo "✔ the machine is switched off"
