/** Entry point of `hfs_config render` (scripts/bundle.sh). Hooks run it on every machine, so it loads no other command. */
import {registerRender} from './plugins/render.ts';
import {runProgram} from './run-program.ts';

runProgram([registerRender]);
