/** The messages with which config servers agree that one of them withdraws its brick (ADR-0090). Pure. */
import * as z from 'zod';
import {type SetId} from './ids.ts';
import {setIdSchema} from './schema.ts';

/**
 * Larger than a jumbo frame, so that a path that drops full-sized packets fails the test. Every other message fits
 * into a small packet, and still passes such a path.
 */
export const LINK_TEST_PADDING = 'x'.repeat(16 * 1024);

export interface WithdrawalRequest {
	/**
	 * `consent`: the sender wants to withdraw. `flapping`: the receiver keeps dropping out of the sender's mount.
	 * `poll`: the sender has withdrawn, and asks whether it is needed.
	 */
	readonly kind: 'consent' | 'flapping' | 'poll';
	/** The sender's server set. */
	readonly set: SetId;
	/** For `flapping`: how long ago the first of the dropouts was, in ms. 0.4.0 omits it. */
	readonly ageMs?: number | undefined;
	/** Tests the link. The reply repeats it. */
	readonly padding?: string | undefined;
}

export interface WithdrawalReply {
	/** For `consent`: the responder's brick is up, its disk has just completed a write, and it is not withdrawing. */
	readonly consents: boolean;
	/** Whether the responder reaches too few bricks for a quorum. */
	readonly lacksQuorum: boolean;
	readonly padding?: string | undefined;
}

const paddingSchema = z.literal(LINK_TEST_PADDING).optional();

export const withdrawalRequestSchema: z.ZodType<WithdrawalRequest> = z.object({
	kind: z.enum(['consent', 'flapping', 'poll']),
	set: setIdSchema,
	ageMs: z.number().optional(),
	padding: paddingSchema,
});

export const withdrawalReplySchema: z.ZodType<WithdrawalReply> = z.object({
	consents: z.boolean(),
	lacksQuorum: z.boolean(),
	padding: paddingSchema,
});
