/** Reads the sources of the manual pages, so that tests can check and run what they say. */
import {readFileSync} from 'node:fs';
import {repositoryPath} from '../programs.ts';

/** Returns the roff of a section, with hyphens and apostrophes unescaped. @param page Such as `hekafs.7`. */
export const readManualSection = (page: string, title: string): string =>
	readFileSync(`${repositoryPath}/packaging/man/${page}.in`, 'utf8')
		.split('\n.SH ')
		.find(section => section.startsWith(`"${title}"\n`))!
		.replaceAll('\\-', '-')
		.replaceAll('\\(aq', "'");

/** Returns the preformatted lines of a section. */
export const readManualCommands = (page: string, title: string): readonly string[] =>
	readManualSection(page, title)
		.match(/(?<=^\.nf\n).*?(?=\n\.fi$)/gms)!
		.flatMap(block => block.split('\n'));
