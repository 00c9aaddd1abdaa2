/**
 * Checks the prerequisites of native tests. A test that cannot run is skipped, with the missing prerequisites in its
 * title.
 */
import {execFileSync} from 'node:child_process';
import {accessSync, constants, existsSync, readFileSync} from 'node:fs';
import test, {type ImplementationFn} from 'ava';
import {hasProgram} from './installed.ts';
import {etckeeperPath, otherGlusterPath} from './programs.ts';
import {HAS_SOAK_TESTS} from './size.ts';
import {keepEvidenceOnFailure} from './lab/evidence.ts';
import {DEFAULT_TIMEOUT_MS} from './wait-for.ts';

const canOpenFuse = (): boolean => {
	try {
		accessSync('/dev/fuse', constants.R_OK | constants.W_OK);
		return true;
	} catch {
		return false;
	}
};

const hasFilesystem = (name: string): boolean => {
	const isListed = (): boolean => readFileSync('/proc/filesystems', 'utf8').split(/\s+/).includes(name);
	if (isListed()) return true;
	try {
		execFileSync('modprobe', [name], {stdio: 'ignore', timeout: DEFAULT_TIMEOUT_MS});
	} catch {
		return false;
	}
	return isListed();
};

const canUnshare = (): boolean => {
	try {
		execFileSync('unshare', ['--net', '--mount', '--pid', '--uts', '--ipc', '--fork', 'true'], {
			stdio: 'ignore',
			timeout: DEFAULT_TIMEOUT_MS,
		});
		return true;
	} catch {
		return false;
	}
};

const canCreateCgroups = (): boolean => {
	try {
		accessSync('/sys/fs/cgroup/cgroup.procs', constants.W_OK);
		return true;
	} catch {
		return existsSync('/sys/fs/cgroup/systemd/cgroup.procs');
	}
};

const CHECKS = {
	root: {missing: 'root', check: () => process.getuid?.() === 0},
	fuse: {missing: '/dev/fuse', check: canOpenFuse},
	gluster: {
		missing: 'glusterd, glusterfsd, glusterfs, gluster (package glusterfs-server)',
		check: () => ['glusterd', 'glusterfsd', 'glusterfs', 'gluster'].every(hasProgram),
	},
	'other-gluster': {
		missing: 'the other version of GlusterFS (./run-tests other-gluster fetches it)',
		check: () => existsSync(otherGlusterPath),
	},
	etckeeper: {missing: 'etckeeper (./run-tests native fetches it)', check: () => existsSync(etckeeperPath)},
	attr: {missing: 'getfattr, setfattr (package attr)', check: () => hasProgram('getfattr')},
	gcc: {missing: 'gcc (packages gcc, libc6-dev)', check: () => hasProgram('gcc')},
	zstd: {missing: 'zstd', check: () => hasProgram('zstd')},
	age: {missing: 'age', check: () => hasProgram('age')},
	busybox: {missing: 'busybox', check: () => hasProgram('busybox')},
	haproxy: {missing: 'haproxy', check: () => hasProgram('haproxy')},
	nginx: {missing: 'nginx', check: () => hasProgram('nginx')},
	postgresql: {
		missing: 'PostgreSQL (package postgresql)',
		check: () => existsSync('/usr/lib/postgresql') && hasProgram('pg_ctlcluster'),
	},
	dns: {
		missing: 'dnsmasq, named, dig (packages dnsmasq-base, bind9, bind9-dnsutils)',
		check: () => ['dnsmasq', 'named', 'dig'].every(hasProgram),
	},
	rsync: {missing: 'rsync', check: () => hasProgram('rsync')},
	namespaces: {missing: 'permission to create namespaces (unshare)', check: canUnshare},
	overlayfs: {missing: 'overlayfs in the kernel', check: () => hasFilesystem('overlay')},
	'systemd-analyze': {
		missing: 'systemd-analyze (package systemd)',
		check: () => hasProgram('systemd-analyze'),
	},
	systemd: {
		missing: 'systemd, and permission to create cgroups',
		check: () => existsSync('/lib/systemd/systemd') && canCreateCgroups(),
	},
	xfs: {
		missing: 'mkfs.xfs (package xfsprogs), XFS in the kernel',
		check: () => hasProgram('mkfs.xfs') && hasFilesystem('xfs'),
	},
	btrfs: {
		missing: 'mkfs.btrfs (package btrfs-progs), btrfs in the kernel',
		check: () => hasProgram('mkfs.btrfs') && hasFilesystem('btrfs'),
	},
	debhelper: {missing: 'dh (package debhelper)', check: () => hasProgram('dh')},
	chromium: {missing: 'chromium', check: () => hasProgram('chromium')},
	lintian: {missing: 'lintian', check: () => hasProgram('lintian')},
	inotify: {missing: 'inotifywait (package inotify-tools)', check: () => hasProgram('inotifywait')},
	ansible: {
		missing: 'ansible-playbook (package ansible-core)',
		check: () => hasProgram('ansible-playbook'),
	},
	qemu: {
		missing: 'qemu-system-aarch64 (package qemu-system-arm)',
		check: () => hasProgram('qemu-system-aarch64'),
	},
	tcpdump: {missing: 'tcpdump', check: () => hasProgram('tcpdump')},
	nft: {missing: 'nft (package nftables)', check: () => hasProgram('nft')},
	ipv6: {missing: 'IPv6 in the kernel', check: () => existsSync('/proc/net/if_inet6')},
	network: {missing: 'ip (package iproute2)', check: () => hasProgram('ip')},
} as const;
export type Requirement = keyof typeof CHECKS;

/** What `Lab.up` needs; add `gluster` for a lab with glusterds. */
export const LAB: readonly Requirement[] = ['root', 'namespaces', 'overlayfs', 'network'];

const checkCache = new Map<Requirement, boolean>();
const isMet = (requirement: Requirement): boolean => {
	const value = checkCache.get(requirement) ?? CHECKS[requirement].check();
	checkCache.set(requirement, value);
	return value;
};

/** Describes the requirements that this machine does not meet. */
const listMissing = (requirements: readonly Requirement[]): string[] =>
	requirements.filter(requirement => !isMet(requirement)).map(requirement => CHECKS[requirement].missing);

let titlePrefix = '';

/** Sets the beginning of the titles of all later tests, so that they name their file (runner/suite.ts). */
export const setTitlePrefix = (prefix: string): void => {
	titlePrefix = prefix;
};

/**
 * Registers a serial ava test. If a requirement is not met, the test is skipped and its title names what is missing.
 */
export const nativeTest = (
	requirements: readonly Requirement[],
	title: string,
	implementation: ImplementationFn<[]>,
): void => {
	const missing = listMissing(requirements);
	if (missing.length === 0)
		test.serial(titlePrefix + title, t => {
			keepEvidenceOnFailure(t);
			return implementation(t);
		});
	else test.serial.skip(`${titlePrefix}${title} [missing: ${missing.join('; ')}]`, implementation);
};

/**
 * Registers a test that only `./run-tests soak` and `./run-tests changed` run. CI keeps a test of each guarantee and
 * command.
 */
export const soakTest: typeof nativeTest = (...args) => {
	if (HAS_SOAK_TESTS) nativeTest(...args);
};
