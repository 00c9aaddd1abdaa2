/** A node's reply to a purge. Separate from purge.ts, which hfs_config must not load. */
import * as z from 'zod';
import {sanitizeText} from '../../membership/decode.ts';

const printable = z.string().transform(text => sanitizeText(text, 1000));
export const nodeCopiesSchema = z.object({mirrorProblem: printable.nullable(), archives: z.array(printable)});
export type NodeCopies = z.infer<typeof nodeCopiesSchema>;
