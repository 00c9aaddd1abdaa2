/**
 * Paths as strings of bytes. Linux file names need not be UTF-8, and a Buffer cannot be a map key or a JSON value, so
 * such paths are strings with one character per byte (Latin-1).
 */

declare const bytePathBrand: unique symbol;

/**
 * A path or file name with one character per byte. The root of a tree is the empty string. Text is not assignable to
 * it. To display it or match it as text, decode `pathToBytes(path)`.
 */
export type BytePath = '' | (string & {readonly [bytePathBrand]: true});

/** Marks a string that already has one character per byte: input read as `latin1`, or a part of a `BytePath`. */
export const assumeBytePath = (latin1: string): BytePath =>
	// The brand exists only for the compiler.
	latin1 as BytePath;

/** Converts the bytes of a path to a string, without loss. */
export const toBytePath = (bytes: Uint8Array): BytePath =>
	assumeBytePath(
		(Buffer.isBuffer(bytes) ? bytes : Buffer.from(bytes.buffer, bytes.byteOffset, bytes.length)).toString(
			'latin1',
		),
	);

/** The inverse of `toBytePath`. */
export const pathToBytes = (path: BytePath): Buffer => Buffer.from(path, 'latin1');

/** Appends a name to a directory's path. Does not normalize. */
export const joinPath = (directory: BytePath, name: BytePath): BytePath =>
	directory === '' ? name : assumeBytePath(`${directory}/${name}`);

/** Returns the components of a relative path; none for the root. */
export const splitNames = (path: BytePath): BytePath[] =>
	path === '' ? [] : path.split('/').map(assumeBytePath);

/** Returns the path without its last component. The root is its own parent. */
export const getParentPath = (path: BytePath): BytePath =>
	assumeBytePath(path.slice(0, Math.max(0, path.lastIndexOf('/'))));

/** Returns the last component of a path. */
export const getBaseName = (path: BytePath): BytePath =>
	assumeBytePath(path.slice(path.lastIndexOf('/') + 1));

/** Returns the ancestors of a relative path, outermost first, without the root. */
export const listAncestors = (path: BytePath): BytePath[] => {
	const ancestors: BytePath[] = [];
	for (let at = path.indexOf('/'); at >= 0; at = path.indexOf('/', at + 1))
		ancestors.push(assumeBytePath(path.slice(0, at)));
	return ancestors;
};

/** Whether a path is `top` or below it. */
export const isWithin = (path: BytePath, top: BytePath): boolean =>
	top === '' || path === top || path.startsWith(`${top}/`);

/** Returns the deepest path that all of `paths` are within. There must be at least one. */
export const findCommonAncestor = (paths: readonly BytePath[]): BytePath =>
	paths.reduce((common, path) => {
		while (!isWithin(path, common)) common = getParentPath(common);
		return common;
	});

/** Removes the paths that are below another, and sorts the rest. */
export const listOutermost = (paths: readonly BytePath[]): BytePath[] => {
	const all = new Set(paths);
	if (all.has('')) return [''];
	return [...all].filter(path => !listAncestors(path).some(ancestor => all.has(ancestor))).sort();
};
