import {appendFile, mkdtemp, rm} from 'node:fs/promises';
import {tmpdir} from 'node:os';
import {join} from 'node:path';
import test from 'ava';
import {ClientLog} from '../../../src/gluster/client-log.ts';

const formatLine = (origin: string): string =>
	`[2027-01-01 09:00:00.000000 +0000] C [MSGID: 101184] [inode.c:277:__is_dentry_cyclic] ${origin}: detected cyclic loop formation during inode linkage\n`;

class AwaitedLog extends ClientLog {
	#read = Promise.resolve('');

	protected override async readNewText(): Promise<string> {
		return (this.#read = super.readNewText());
	}

	/** Returns the result of the earlier reads, once the next one has ended. */
	async poll(): Promise<boolean> {
		const result = this.hasDentryCycle();
		await this.#read;
		await new Promise(setImmediate);
		return result;
	}
}

test('reports a dentry cycle only for a new message of the inode table, and from then on', async t => {
	const directory = await mkdtemp(join(tmpdir(), 'hekafs-client-log-'));
	t.teardown(async () => rm(directory, {recursive: true}));
	const file = join(directory, 'client.log');
	const log = new AwaitedLog(file);
	const reportsAfter = async (text: string): Promise<boolean> => {
		await appendFile(file, text);
		await log.poll();
		return log.poll();
	};
	t.false(await log.poll(), 'a missing log');
	t.false(await reportsAfter(formatLine('0-meta-autoload/inode')), 'an earlier mount');
	t.false(await reportsAfter(formatLine('0-fuse')), 'another origin');
	t.true(await reportsAfter(formatLine('0-meta-autoload/inode')));
	t.true(await reportsAfter(''));
});
