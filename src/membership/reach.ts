/** Request and response of the reachability check, in which a peer connects back to this node's ports. Pure. */
import * as z from 'zod';
import {sanitizeText} from './decode.ts';
import {type NodeUuid} from './ids.ts';
import {addressSchema, nodeUuidSchema, portSchema} from './schema.ts';

/**
 * The result of a TCP connection attempt. `open`: accepted. `refused`: the host responds, but nothing listens.
 * `silent`: timed out. `unresolved`: the name does not resolve. `failed`: a local error, such as no route or no
 * permission.
 */
const PORT_RESULTS = ['open', 'refused', 'silent', 'unresolved', 'failed'] as const;
export type PortResult = (typeof PORT_RESULTS)[number];

export interface PortCheck {
	readonly port: number;
	readonly result: PortResult;
	/** Human-readable; empty if the port is open. */
	readonly problem: string;
	/** The IP address that gave the result. Absent if the name does not resolve, and in another node's results. */
	readonly ip?: string;
}

/**
 * What is needed to open a port in a host's firewall. `chains` lists nftables input chains, such as `inet filter
 * input`.
 */
export interface Firewall {
	readonly kind: 'none' | 'firewalld' | 'ufw' | 'nftables' | 'iptables';
	readonly chains: readonly string[];
	/** With `iptables`: whether ip6tables has rules. */
	readonly hasIpv6Rules?: boolean | undefined;
}

export interface ReachRequest {
	/** The requesting node. The responder connects only to addresses that it already knows for this node. */
	readonly from: NodeUuid;
	readonly ports: readonly number[];
}

export interface ReachResponse {
	/** The responder's name for the requesting node; null if it does not know that node. */
	readonly called: string | null;
	readonly ports: readonly PortCheck[];
	/** The responder's GlusterFS version; null if it cannot be determined. */
	readonly glusterfs: string | null;
	readonly firewall: Firewall;
	/** The responder's MTU towards the requesting node, in bytes; absent if unknown. */
	readonly mtu?: number | undefined;
	/** The IP addresses to which the responder resolves the members' names. */
	readonly addresses: ReadonlyArray<{readonly uuid: NodeUuid; readonly address: string}>;
}

const MAX_PORTS = 4;
const MAX_CHAINS = 16;
const MAX_TEXT = 300;
const MAX_MEMBERS = 1024;

/** `from` is not sent, because the client's key identifies the requester. */
export const reachRequestSchema: z.ZodType<Omit<ReachRequest, 'from'>> = z.object({
	ports: z.array(portSchema).min(1).max(MAX_PORTS),
});

const firewallSchema: z.ZodType<Firewall> = z.object({
	kind: z.enum(['none', 'firewalld', 'ufw', 'nftables', 'iptables']),
	// Strict, because chain names become part of a command that an admin pastes.
	chains: z.array(z.string().regex(/^(ip|ip6|inet) [\w-]{1,64} [\w-]{1,64}$/)).max(MAX_CHAINS),
	hasIpv6Rules: z.boolean().optional(),
});

export const reachResponseSchema: z.ZodType<ReachResponse> = z.object({
	called: addressSchema.nullable(),
	ports: z
		.array(
			z.object({
				port: portSchema,
				result: z.enum(PORT_RESULTS),
				problem: z.string().transform(text => sanitizeText(text, MAX_TEXT)),
			}),
		)
		.max(MAX_PORTS),
	glusterfs: z
		.string()
		.transform(text => sanitizeText(text, 32))
		.nullable(),
	firewall: firewallSchema,
	mtu: z.number().int().min(0).optional(),
	addresses: z.array(z.object({uuid: nodeUuidSchema, address: addressSchema})).max(MAX_MEMBERS),
});
