/** The words of a slot of the staging table in shared memory. */

export const WORDS = 24;
export const STATE = 0;
export const FH = 1;
export const LOCK = 2;
/** Lock of the directory with the slot's number, not of the slot's handle. */
export const DIRECTORY_LOCK = 3;
/** From this word on, a slot is cleared when it is taken. */
export const FLAGS = 4;
/** Descriptor + 1 of the memfd with the content as the writer sees it; 0: nothing was written yet. */
export const CONTENT = 5;
/** Descriptor + 1 of the memfd with the log of changes. */
export const LOG = 6;
/** Bytes in the log, and how many of them the file has already. */
export const LOG_SIZE = 7;
export const LOG_DONE = 8;
/** Counts the changes of the content. */
export const VERSION = 9;
/** The version that the file has. */
export const CLEAN = 10;
/** The version that was refused. */
export const REFUSED = 11;
/** Ids of the last writer. */
export const UID = 12;
export const GID = 13;
export const PID = 14;
/** While an append goes to the file: where its entry ends in the log. */
export const APPENDING = 15;
/** Times that a user set after the last write: nanoseconds, and at ATIME_SEC and MTIME_SEC 64 bits of seconds. */
export const ATIME_NSEC = 16;
export const MTIME_NSEC = 17;
export const ATIME_SEC = 18;
export const MTIME_SEC = 20;
/** 64 bits that tell the file's content when it was to be emptied from others. */
export const CUT_FROM = 22;

export const STATE_NONE = 0;
export const STATE_ARMED = 1;

export const FLAG = {
	/** The open made the file. */
	created: 1,
	/** The file was truncated to 0: the staged content is all of it. */
	replaced: 2,
	/** A user without CAP_FSETID has written. */
	killSetIds: 4,
	atime: 8,
	mtime: 16,
} as const;
