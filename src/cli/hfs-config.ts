#!/usr/bin/env node
/** Entry point of hfs_config, the admin's client for the local hekafsd. */
import {COMMANDS} from './program.ts';
import {runProgram} from './run-program.ts';

runProgram(COMMANDS);
