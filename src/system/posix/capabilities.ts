/** The privileges of this process, which in a container do not follow from its user ID. */
import {readFileOrEmpty} from './process-status.ts';

/** Bit numbers from linux/capability.h. */
const CAPABILITIES = {CAP_CHOWN: 0n, CAP_SYS_PTRACE: 19n, CAP_SYS_ADMIN: 21n} as const;

/**
 * Whether this process is root with a capability in its own user namespace. Without /proc, root is assumed to be.
 * @see capabilities(7)
 */
export const isNamespaceRootWith = (capability: keyof typeof CAPABILITIES): boolean => {
	const [, effective = 'ffffffff'] = /^CapEff:\s*(\w+)/m.exec(readFileOrEmpty('/proc/self/status')) ?? [];
	return process.getuid?.() === 0 && ((BigInt(`0x${effective}`) >> CAPABILITIES[capability]) & 1n) === 1n;
};

/**
 * Like `isNamespaceRootWith`, but only in the initial user namespace.
 * @see user_namespaces(7)
 */
export const isRootWith = (capability: keyof typeof CAPABILITIES): boolean =>
	/^(\s*0\s+0\s+4294967295\s*)?$/.test(readFileOrEmpty('/proc/self/uid_map')) &&
	isNamespaceRootWith(capability);

/**
 * Returns a test of whether an ID exists in the user namespace of this process. chown(2) refuses any other with EINVAL.
 * @see user_namespaces(7)
 */
export const readMappedIds = (kind: 'uid' | 'gid'): ((id: number) => boolean) => {
	const lines = readFileOrEmpty(`/proc/self/${kind}_map`).matchAll(/(\d+)\s+\d+\s+(\d+)/g);
	const ranges = [...lines].map(([, first, count]) => [Number(first), Number(count)] as const);
	return id => ranges.length === 0 || ranges.some(([first, count]) => id >= first && id < first + count);
};
