/** Real services on one host that use the directory `site`, each in the way that an update of the files can break. */
import {isDeepStrictEqual} from 'node:util';
import {type HostProcess} from '../lab/host-process.ts';
import {type Host} from '../lab/lab-host.ts';
import {waitFor} from '../wait-for.ts';

/** The number that each part of `site` has. */
export interface SiteRelease {
	/** An address for dnsmasq. */
	readonly hosts: number;
	/** An address for BIND. */
	readonly zone: number;
	/** A page for nginx. */
	readonly page: number;
	/** The name of a directory with a page. */
	readonly docs: number;
	/** Whether the hook fails, after it has made BIND load the zone. */
	readonly isBroken?: boolean;
}

/** By path in `site`. The files of all releases have the same sizes. */
export const listSiteFiles = ({hosts, zone, page, docs, isBroken}: SiteRelease): Record<string, string> => ({
	'hosts/shop': `192.0.2.${100 + hosts} shop.test\n`,
	'hosts/same': '192.0.2.1 same.test\n',
	'zones/test': `$TTL 0\n@ SOA ns root ${100 + zone} 1 1 1 0\n@ NS ns\nns A 192.0.2.${100 + zone}\n`,
	'www/page': `${100 + page}\n`,
	[`www/docs-${docs}/page`]: `${docs}\n`,
	'same/file': 'the same\n',
	...(isBroken === true && {broken: ''}),
});

const RUN = '/run/site';
const HOOK = `#!/bin/sh
# hekafs-paths: site/**
# hekafs-delay: 0
[ -s ${RUN}/named.pid ] && [ -e "$HEKAFS_ROOT/site/zones/test" ] || exit 0
kill -HUP $(cat ${RUN}/named.pid)
wanted=$(awk '/^ns/ {print $3}' "$HEKAFS_ROOT/site/zones/test")
for _ in $(seq 300); do
	[ "$(dig +short -p 5300 @127.0.0.1 ns.test)" != "$wanted" ] || { echo $wanted >>${RUN}/loaded; exec test ! -e "$HEKAFS_ROOT/site/broken"; }
	sleep 0.1
done
echo BIND keeps its zone; exit 1
`;

/** The hook reloads BIND. It does nothing until the services run. */
export const installSiteHook = async (host: Host): Promise<void> => {
	const install =
		'cat >/run/hook && install -D /run/hook /etc/hekafs.d/hooks.d/.new && cd /etc/hekafs.d/hooks.d && mv .new site';
	await host.shell(install, [], {input: HOOK});
};

const configureNamed = (site: string): string => `options {
	directory "${RUN}"; pid-file "${RUN}/named.pid"; session-keyfile none;
	listen-on port 5300 { 127.0.0.1; }; listen-on-v6 { none; }; recursion no; dnssec-validation no; notify no;
};
controls {};
zone "test" { type primary; file "${site}/zones/test"; };`;

const configureNginx = (
	site: string,
): string => `user root; pid ${RUN}/nginx.pid; daemon off; master_process off; events {}
http {
	${['client_body', 'proxy', 'fastcgi', 'uwsgi', 'scgi'].map(name => `${name}_temp_path ${RUN}/${name};`).join(' ')}
	access_log off; open_file_cache max=100; open_file_cache_valid 1s;
	server { listen 127.0.0.1:8000; root ${site}/www; }
}`;

/** Prints all files below the working directory, as `printFiles` does. */
export const PRINT_FILES = `find . -type f | LC_ALL=C sort | xargs -r tail -v -n +1`;

export const printFiles = (files: Record<string, string>): string =>
	Object.keys(files)
		.sort()
		.map(path => `==> ./${path} <==\n${files[path]!}`)
		.join('\n');

type Processes = Readonly<Record<'watch' | 'chroot' | 'cwd' | 'dnsmasq' | 'named' | 'nginx', HostProcess>>;

/** The services of one host. They are started once, and never restarted. */
export class SiteServices {
	readonly #host: Host;
	readonly #processes: Processes;
	#watchedLength = 0;

	private constructor(host: Host, processes: Processes) {
		this.#host = host;
		this.#processes = processes;
	}

	/** @param site The absolute path of `site`, which has a release. The services end with the host. */
	static async start(host: Host, site: string): Promise<SiteServices> {
		// The AppArmor profile of Debian's named admits only the paths of a packaged installation.
		await host.shell(
			`mkdir -p ${RUN}/bound && mount --bind "$1/www" ${RUN}/bound && cp /usr/sbin/named /srv`,
			[site],
		);
		await host.writeFile(`${RUN}/named.conf`, configureNamed(site));
		await host.writeFile(`${RUN}/nginx.conf`, configureNginx(site));
		const dnsmasq = '-d -C /dev/null --no-resolv --no-hosts -z -a 127.0.0.1 -p 5353 --pid-file='.split(' ');
		const chroot = `import os, time; os.chroot('${site}'); print('ready', flush=True); time.sleep(3600)`;
		const processes = {
			watch: await host.spawn([
				'inotifywait',
				'-m',
				'--format',
				'%w%f',
				...['hosts', 'zones', 'www'].map(name => `${site}/${name}`),
			]),
			chroot: await host.spawn(['python3', '-c', chroot]),
			cwd: await host.spawn(['env', '-C', `${site}/same`, 'sleep', '3600']),
			dnsmasq: await host.spawn(['dnsmasq', ...dnsmasq, `--hostsdir=${site}/hosts`]),
			named: await host.spawn(['/srv/named', '-g', '-n', '1', '-c', `${RUN}/named.conf`]),
			nginx: await host.spawn(['nginx', '-e', 'stderr', '-c', `${RUN}/nginx.conf`]),
		};
		await processes.watch.waitForOutput(/Watches established/);
		await processes.chroot.waitForOutput(/ready/);
		await processes.named.waitForOutput(/ running\n/);
		return new SiteServices(host, processes);
	}

	/**
	 * Waits until all services show a release.
	 * @throws Error with what they show instead.
	 */
	async waitFor(release: SiteRelease): Promise<void> {
		const files = listSiteFiles(release);
		const below = (top: string): string =>
			printFiles(
				Object.fromEntries(
					Object.entries(files).flatMap(([path, text]) =>
						path.startsWith(top) ? [[path.slice(top.length), text]] : [],
					),
				),
			);
		const expected = {
			dnsmasq: `192.0.2.${100 + release.hosts}\n192.0.2.1\n`,
			named: `192.0.2.${100 + release.zone}\n`,
			nginx: `${100 + release.page}\n${release.docs}\n`,
			chroot: below(''),
			mount: below('www/'),
			cwd: below('same/'),
		};
		const isShown = async (): Promise<boolean> => {
			const shown = await this.#observe(release);
			if (isDeepStrictEqual(shown, expected)) return true;
			throw new Error(`they show ${JSON.stringify(shown)}`);
		};
		await waitFor(isShown, {what: `the services on ${this.#host.name} show ${JSON.stringify(expected)}`});
	}

	/** Waits until the watch has named these paths since the last call. */
	async waitForEvents(paths: readonly string[]): Promise<void> {
		const {watch} = this.#processes;
		await waitFor(
			() => paths.every(path => watch.output().includes(`/site/${path}\n`, this.#watchedLength)),
			{
				what: `the watch on ${this.#host.name} names ${paths.join(', ')}`,
			},
		);
		this.#watchedLength = watch.output().length;
	}

	/** The last address that the hook has made BIND serve. */
	async readLoaded(): Promise<string> {
		return this.#host.shell(`tail -n 1 ${RUN}/loaded`);
	}

	async #observe({docs}: SiteRelease): Promise<Record<string, string>> {
		const {chroot, cwd} = this.#processes;
		const lines = {
			dnsmasq: 'dig +short +tries=1 -p 5353 @127.0.0.1 shop.test same.test',
			named: 'dig +short +tries=1 -p 5300 @127.0.0.1 ns.test',
			nginx: `curl -s --noproxy '*' http://127.0.0.1:8000/page http://127.0.0.1:8000/docs-${docs}/page`,
			chroot: `cd /proc/${chroot.pid}/root && ${PRINT_FILES}`,
			mount: `cd ${RUN}/bound && ${PRINT_FILES}`,
			cwd: `cd /proc/${cwd.pid}/cwd && ${PRINT_FILES}`,
		};
		const outputs = (
			await this.#host.shell(
				Object.values(lines)
					.map(line => `(${line}); printf '\\0'`)
					.join('\n'),
			)
		).split('\0');
		return Object.fromEntries(Object.keys(lines).map((name, i) => [name, outputs[i]!]));
	}
}
