/** Makes joining servers copy a brick (ADR-0094), and counts how often they did. */
import {ROOT} from './cluster.ts';
import {type Host} from '../lab/lab-host.ts';

/** More than `SEED_MIN_FILES` in src/cluster/seeds.ts. */
export const SEEDED_FILES = 120;

/** Creates small files in the new directory `filler`. */
export const createFillerFiles = async (host: Host, files: number): Promise<void> => {
	await host.shell(`mkdir ${ROOT}/filler && for n in $(seq ${files}); do echo $n >${ROOT}/filler/$n; done`);
};

/** Counts the completed copies of a brick in the log of a hekafsd. */
export const countSeededBricks = (log: string): number => log.split('the final pass copied').length - 1;
