// What a view shows instead of keys that the user may not read.

import { permittedPrefixes, user } from './api.js';
import { el, shown } from './dom.js';

/** @type {(api: number) => Promise<string[]>} Only root can read the roles of the v2 API. */
const readable = async api => (api === 3 && user() ? [...new Set(await permittedPrefixes().catch(() => []))] : []);

/**
 * Says what the user can do, with a link for each readable prefix.
 * @type {(api: number, urlOf: (prefix: string) => string) => Promise<unknown[]>}
 */
export async function alternatives(api, urlOf) {
	if (!user()) return [`Log in to see the keys of the v${api} API.`];
	if (api === 2) return ['Your permissions cover only some directories. Open one with “Go to…” under Keys.'];

	const links = (await readable(api)).flatMap(prefix => [el('a', { href: urlOf(prefix) }, shown(prefix)), ' ']);
	return links.length ? ['You may read: ', ...links] : ['You have no permission to read any keys.'];
}
