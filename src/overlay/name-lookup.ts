/** Answers a LOOKUP in the backing. */
import {type Entry, type FilesystemOps} from '../fuse/filesystem.ts';
import {ERRNO} from '../posix/errno.ts';
import {close, O, openat} from '../posix/files.ts';
import {lookAgain} from '../posix/names.ts';
import {type Context} from './context.ts';

const DIRECTORY_ONLY = O.PATH | O.DIRECTORY | O.NOFOLLOW | O.CLOEXEC;

export const nameLookup = (ctx: Context): FilesystemOps['lookup'] => {
	const {guard, nodes, inodes} = ctx;

	const inDirectory = (generation: number, parent: number, name: Buffer, asker: number): Entry | number =>
		nodes.inDirectory(parent, generation, (directory): Entry | number => {
			if (ctx.root.stale) ctx.changed(parent, directory, generation);
			const entry = ctx.entryFor(directory, parent, name, asker);
			return entry === -ERRNO.ENOENT ? ctx.saidAbsent(parent, name) : entry;
		});

	/** Whether the name exists neither in its directory, which another node has replaced or removed, nor in the one that replaced it. */
	const isNowhere = (generation: number, parent: number, name: Buffer): boolean => {
		const place = inodes.placeOf(parent);
		if (place === undefined) return false;
		const found = nodes.inDirectory(place.parent, generation, above => {
			const there = nodes.nameAnew(above, place.parent, place.name, ctx.statx);
			const directory = there < 0 ? there : openat(above, place.name, DIRECTORY_ONLY);
			if (directory < 0) return directory;
			const result = lookAgain(directory, name);
			close(directory);
			return result;
		});
		// The directory above is gone, too: the name is nowhere if its directory is.
		return found === -ERRNO.ESTALE
			? isNowhere(generation, place.parent, place.name)
			: found === -ERRNO.ENOENT;
	};

	return ({pid}, parent, name) => {
		const absent = ctx.stillAbsent(parent, name);
		if (absent !== undefined) return absent;
		return guard.read(generation => {
			const entry = inDirectory(generation, parent, name, pid);
			// After ESTALE the kernel walks the path again, except before mkdir(2) or symlink(2), which would fail. So the name is said to be free:
			// the request to make it is answered with ESTALE, too, and after that one the kernel does walk the path again.
			return entry === -ERRNO.ESTALE && isNowhere(generation, parent, name) ? ctx.nothing() : entry;
		});
	};
};
