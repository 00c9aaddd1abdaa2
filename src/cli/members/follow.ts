/** `hfs_config follow`: keeps the directories of a grant as plain files on the local disk. */
import {parsePath} from '../../daemon/settings/config-values.ts';
import {findCredentialFile, loadCredential} from '../../grants/credential.ts';
import {EXIT, HekafsError} from '../../system/errors.ts';
import {escapeControls} from '../../system/util/terminal-text.ts';
import {printResult, type RegisterCommand} from '../context.ts';

interface FollowFlags {
	readonly grant?: string;
	readonly plugins?: string;
	readonly once?: boolean;
	readonly allowStale?: boolean;
}

const AFTER_HELP = `
Needs no root, FUSE or GlusterFS. The directory must be empty at first, and stands
for the root of the filesystem. Its file .hekafs/status.json has the release and
the time of the last contact. The grant needs --read. If the credential's file is
replaced, the command continues with the new grant. After a revocation, it erases
the files and exits with 6.

Examples: follow and run hooks; fetch the files in an init container
  hfs_config follow /etc/hekafs --grant /etc/hekafs-grant --plugins /etc/hekafs.d
  hfs_config follow /config --once --allow-stale`;

/** Registers `hfs_config follow`. */
export const registerFollow: RegisterCommand = (program, context) => {
	program
		.command('follow')
		.description('Keep the directories of a grant as plain files on the local disk')
		.argument('<dir>', 'where to keep them', parsePath)
		.option('--grant <file>', 'the credential (default: HEKAFS_GRANT or HEKAFS_GRANT_FILE)')
		.option('--plugins <dir>', 'run the hooks in its hooks.d (default: no hooks)', parsePath)
		.option('--once', 'exit when the files are current')
		.option('--allow-stale', 'with --once: if no member serves the files, accept a complete earlier copy')
		.addHelpText('after', AFTER_HELP)
		.action(
			context.wrapAction(async (directory: string, flags: FollowFlags) => {
				const {grant, plugins, once = false, allowStale = false} = flags;
				if (allowStale && !once) throw new HekafsError('HEKAFS_USAGE', '--allow-stale needs --once');
				if (once && plugins !== undefined)
					throw new HekafsError('HEKAFS_USAGE', 'give either --once or --plugins');
				const credential = loadCredential(grant);
				if (credential === undefined)
					throw new HekafsError('HEKAFS_USAGE', 'a follower needs the credential of a grant', {
						remedy: 'Give --grant FILE, or set HEKAFS_GRANT. See: hfs_config grant --help',
					});
				const log = (text: string): void => context.terminal.err(`${escapeControls(text)}\n`);
				const options = {
					credential,
					credentialFile: findCredentialFile(grant),
					directory,
					plugins,
					isOnce: once,
					allowsStale: allowStale,
					log,
				};
				// Loaded late, so that the other commands start without HTTP/2.
				const {runFollower} = await import('../../follower/run-follower.ts');
				const release = await runFollower(options, context.signal);
				if (once) printResult(context, {release}, `${release!}\n`);
				return EXIT.ok;
			}),
		);
};
