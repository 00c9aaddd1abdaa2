/** Where a node stores copies of the tree. `state` is hekafsd's `--state` directory. */
import {join} from 'node:path';

/** The directory of this node's mirror. */
export const getMirrorDirectory = (state: string): string => join(state, 'copy');

/** The directory of archived bricks and mirrors. */
export const getRetiredDirectory = (state: string): string => join(state, 'retired');
