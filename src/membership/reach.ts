/** Request and response of the reachability check, in which a peer connects back to this node's ports. Pure. */
import * as z from 'zod';
import {addressSchema, nodeUuidSchema, portSchema, type Parsed, displayTextSchema} from './schema.ts';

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

const MAX_PORTS = 4;
const MAX_CHAINS = 16;
const MAX_TEXT = 300;
const MAX_MEMBERS = 1024;

/** The responder connects only to addresses that it already knows for the node whose key the client has presented. */
export const reachRequestSchema = z.object({ports: z.array(portSchema).min(1).max(MAX_PORTS).readonly()});

const firewallSchema = z.object({
	kind: z.enum(['none', 'firewalld', 'ufw', 'nftables', 'iptables']),
	/** The input chains of nftables, such as `inet filter input`. Strict, because an admin pastes them in a command. */
	chains: z
		.array(z.string().regex(/^(ip|ip6|inet) [\w-]{1,64} [\w-]{1,64}$/))
		.max(MAX_CHAINS)
		.readonly(),
	/** With `iptables`: whether ip6tables has rules. */
	hasIpv6Rules: z.boolean().optional(),
});
/** What is needed to open a port in a host's firewall. */
export type Firewall = Parsed<typeof firewallSchema>;

const portCheckSchema: z.ZodType<PortCheck> = z.object({
	port: portSchema,
	result: z.enum(PORT_RESULTS),
	problem: displayTextSchema(MAX_TEXT),
});

export const reachResponseSchema = z.object({
	/** The responder's name for the requesting node; null if it does not know that node. */
	called: addressSchema.nullable(),
	ports: z.array(portCheckSchema).max(MAX_PORTS).readonly(),
	/** The responder's GlusterFS version; null if it cannot be determined. */
	glusterfs: displayTextSchema(32).nullable(),
	firewall: firewallSchema,
	/** The responder's MTU towards the requesting node, in bytes; absent if unknown. */
	mtu: z.number().int().min(0).optional(),
	/** The IP addresses to which the responder resolves the members' names. */
	addresses: z
		.array(z.object({uuid: nodeUuidSchema, address: addressSchema}))
		.max(MAX_MEMBERS)
		.readonly(),
});
export type ReachResponse = Parsed<typeof reachResponseSchema>;
