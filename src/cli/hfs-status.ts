/**
 * Entry point of `hfs_config status` (scripts/bundle.sh). Health checks run it every few seconds, and loading the other
 * commands would take a third of its CPU time.
 */
import {registerStatus} from './inspect/status.ts';
import {runProgram} from './run-program.ts';

runProgram([registerStatus]);
