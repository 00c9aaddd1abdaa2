/** A node's question whether another one can reach it, and the answer. Format and parser, pure. */
import * as z from 'zod';
import {cleanText} from './decode.ts';
import {type NodeUuid} from './ids.ts';
import {addressSchema, nodeUuidSchema, portSchema} from './schema.ts';

/**
 * The result of a TCP connection. `open`: accepted. `refused`: the machine answers, but nothing listens. `silent`: no answer. `unresolved`:
 * the name has no address. `failed`: this machine itself could not send (no route, forbidden).
 */
const PORT_RESULTS = ['open', 'refused', 'silent', 'unresolved', 'failed'] as const;
export type PortResult = (typeof PORT_RESULTS)[number];

export interface PortSeen {
	readonly port: number;
	readonly result: PortResult;
	/** In words; empty when it is open. */
	readonly problem: string;
}

/** A machine's firewall, as far as needed to open a port in it. `chains`: nftables' input chains, such as `inet filter input`. */
export interface Firewall {
	readonly kind: 'none' | 'firewalld' | 'ufw' | 'nftables' | 'iptables';
	readonly chains: readonly string[];
}

export interface ReachRequest {
	/** The node that asks. It is tried only at the addresses that the answering node knows for it. */
	readonly from: NodeUuid;
	readonly ports: readonly number[];
}

export interface ReachAnswer {
	/** The asking node's name at the answering one; null when that does not know it. */
	readonly called: string | null;
	readonly ports: readonly PortSeen[];
	/** The version of its GlusterFS; null when there is none that answers. */
	readonly glusterfs: string | null;
	readonly firewall: Firewall;
	/** The IP addresses that it resolves the members' names to. */
	readonly addresses: ReadonlyArray<{readonly uuid: NodeUuid; readonly address: string}>;
}

const MAX_PORTS = 4;
const MAX_CHAINS = 16;
const MAX_TEXT = 300;
const MAX_MEMBERS = 1024;

/** `from` is not sent: the client's key says who asks. */
export const reachRequestSchema: z.ZodType<Omit<ReachRequest, 'from'>> = z.object({
	ports: z.array(portSchema).min(1).max(MAX_PORTS),
});

const firewallSchema: z.ZodType<Firewall> = z.object({
	kind: z.enum(['none', 'firewalld', 'ufw', 'nftables', 'iptables']),
	// They become part of a command that an admin pastes.
	chains: z.array(z.string().regex(/^(ip|ip6|inet) [\w-]{1,64} [\w-]{1,64}$/)).max(MAX_CHAINS),
});

const answerSchema: z.ZodType<ReachAnswer> = z.object({
	called: addressSchema.nullable(),
	ports: z
		.array(
			z.object({
				port: portSchema,
				result: z.enum(PORT_RESULTS),
				problem: z.string().transform(text => cleanText(text, MAX_TEXT)),
			}),
		)
		.max(MAX_PORTS),
	glusterfs: z
		.string()
		.transform(text => cleanText(text, 32))
		.nullable(),
	firewall: firewallSchema,
	addresses: z.array(z.object({uuid: nodeUuidSchema, address: addressSchema})).max(MAX_MEMBERS),
});

/**
 * Parses the answer of another node.
 * @returns undefined when it is invalid
 */
export const parseReachAnswer = (value: unknown): ReachAnswer | undefined => {
	const read = answerSchema.safeParse(value);
	return read.success ? read.data : undefined;
};
