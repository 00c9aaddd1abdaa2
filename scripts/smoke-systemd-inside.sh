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
shell "a holder gets a grant and a copy" 'mkdir /etc/hekafs/web && echo 1 >/etc/hekafs/web/file &&
	hfs_config grant create web --read web | hfs_config grant redeem --server 127.0.0.1 --out /etc/hekafs-grant &&
	hfs_config follow /etc/copy --once --grant /etc/hekafs-grant'
shell "removing the package stops that daemon before it removes the ignore rule" 'dpkg -r hekafs && ! grep fuse.hekafs /proc/mounts && ! pgrep -f "lib/hekafs/[d]ist" && ! grep -x /hekafs/ /etc/.gitignore'
shell "no unit has failed" 'systemctl --failed --no-legend && [ -z "$(systemctl --failed --no-legend | grep hekafs)" ]'

shell "the removal has left no mount point" 'test ! -e /etc/hekafs'
shell "a service needs a follower's files, and starts time out after 1 s" 'mkdir -p /etc/systemd/system.conf.d &&
	printf "[Manager]\nDefaultTimeoutStartSec=1\n" >/etc/systemd/system.conf.d/short.conf &&
	printf "[Unit]\nWants=hekafs-follower.service\nAfter=hekafs-follower.service\nAssertPathExists=/run/hekafs-follower/ready\n[Service]\nExecStart=sleep infinity\n" >/etc/systemd/system/web.service &&
	systemctl daemon-reload && mkdir -m 700 /etc/hekafs && chattr +i /etc/hekafs'
shell "dpkg installs the follower without a cluster, on the mount point that 0.6.0 has left" 'timeout 60 dpkg --force-unsafe-io -i /mnt/follower.deb 2>&1 | grep "still waiting for its files"'
eventually "the follower uses the directory" 'runuser -u nobody -- grep "cannot reach" /etc/hekafs/.hekafs/status.json'
shell "the service waits for the follower, and the boot does not" 'systemctl start --no-block web && timeout 10 systemctl start multi-user.target &&
	systemctl list-jobs | grep "web.service.*waiting" && [ "$(systemctl show --property NRestarts --value hekafs-follower)" = 0 ] &&
	! systemctl show --property After multi-user.target | grep hekafs-follower'
shell "the follower is killed" 'systemctl kill --signal KILL hekafs-follower'
eventually "the service gives up" '! systemctl list-jobs | grep web.service'
shell "it has not started without files" '! systemctl is-active web'
shell "with a copy, it starts while the cluster is down" 'systemctl stop hekafs-follower && rm -r /etc/hekafs && mv /etc/copy /etc/hekafs && systemctl start web'
shell "it keeps running while dpkg restarts the follower" 'systemctl show --property MainPID web hekafs-follower >/tmp/pids && dpkg-reconfigure hekafs-follower &&
	[ "$(systemctl show --property MainPID web hekafs-follower | grep MainPID | grep -cvxFf /tmp/pids)" = 1 ] && systemctl is-active web hekafs-follower && test -e /run/hekafs-follower/ready'
shell "removing the package stops the follower" 'dpkg -r hekafs-follower && ! systemctl is-active hekafs-follower'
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
