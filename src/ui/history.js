// Requests to `/history` and `/history/at`.

import { lines, request } from './api.js';
import { toBytes, toQuery, toUrl } from './dom.js';

/**
 * The parameters as byte strings. `exclude` has prefixes with spaces between them.
 * @typedef {{ key?: string, exclude?: string, omit?: string[], [name: string]: unknown }} Query
 */

/**
 * A field of a line as bytes, or null if the line doesn't have it.
 * @type {(line: Record<string, any>, name: string) => string | null}
 */
export const bytesOf = (line, name) => (`${name}Base64` in line ? atob(line[`${name}Base64`]) : name in line ? toBytes(line[name]) : null);

/**
 * The results of one page, and its last line.
 * @type {(path: string, query: Query, signal: AbortSignal) => Promise<{ found: any[], end: any }>}
 */
export async function search(path, { key = '', exclude = '', omit = [], ...rest }, signal) {
	const repeated = [...exclude.split(' ').map(one => ({ exclude: one })), ...omit.map(one => ({ omit: one }))];
	const query = [`key=${toUrl(key)}`, ...[rest, ...repeated].map(toQuery)].filter(Boolean).join('&');
	const response = await request(`${path}?${query}`, { api: Number(rest.api) || [2, 3], signal, isStream: true });
	const found = [];
	for await (const line of lines(response)) {
		if (line.error) throw new Error(line.error);
		if (line.end) return { found, end: line };
		found.push(line);
	}
	throw new Error('The response is incomplete. Try again.');
}
