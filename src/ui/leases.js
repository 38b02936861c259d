// The leases of the v3 API with their keys.

import { call } from './api.js';
import { count, duration, el, linkTo, plural, put, records, shown } from './dom.js';

const PAGE = 50;
/** The number of keys that are shown in the list, and for a single lease. */
const [KEYS_IN_LIST, KEYS_MAX] = [3, 1000];

/** @type {(main: HTMLElement, parameters: Record<string, string>, signal: AbortSignal) => Promise<void>} */
export async function leases(main, { id, from }, signal) {
	const box = el('div', el('p.note', 'Loading…'));
	main.append(el('h1', 'Leases'), box);
	const ids = await find(id, signal).finally(() => put(box));
	if (!ids.length) return put(box, el('p.note', 'There are no leases.'));

	const first = Number(from) || 0;
	const page = ids.slice(first, first + PAGE);
	const rows = await Promise.all(page.map(one => row(one, id ? KEYS_MAX : KEYS_IN_LIST, signal)));
	return put(
		box,
		el('p.note', id ? linkTo('leases', {}, 'All leases') : plural(ids.length, 'lease')),
		records(['Lease', 'Time left', 'Keys'], rows),
		el('p.actions', first + PAGE < ids.length && linkTo('leases', { from: first + PAGE }, `Next ${PAGE}`))
	);
}

/** @type {(id: string | undefined, signal: AbortSignal) => Promise<bigint[]>} */
async function find(id, signal) {
	if (id && !/^-?[\da-f]{1,16}$/i.test(id)) throw new Error('The ID of a lease has up to 16 hexadecimal digits.');
	if (id) return [id[0] === '-' ? -BigInt(`0x${id.slice(1)}`) : BigInt(`0x${id}`)];

	/** @type {{ leases?: { ID: string }[] }} */
	const { leases: all = [] } = await call('lease/leases', {}, signal);
	// The server's order changes with each renewal.
	return all.map(({ ID }) => BigInt(ID)).sort((one, other) => (one < other ? -1 : 1));
}

/** @type {(number: bigint, keysMax: number, signal: AbortSignal) => Promise<unknown[]>} */
async function row(number, keysMax, signal) {
	const id = number.toString(16);
	const name = linkTo('leases', { id }, id);
	const found = await call('lease/timetolive', { ID: String(number), keys: true }, signal).catch(error => error);
	if (found instanceof Error) return [name, '–', found.message];
	if (found.TTL < 0) return [name, 'has ended', ''];

	/** @type {string[]} */
	const keys = (found.keys ?? []).map(atob).sort();
	const links = keys.slice(0, keysMax).map(key => el('div', linkTo('keys', { api: 3, key }, shown(key))));
	const left = `${duration(Number(found.TTL ?? 1))} of ${duration(Number(found.grantedTTL))}`;
	return [name, left, keys.length ? [links, keys.length > keysMax && `and ${count(keys.length - keysMax)} more`] : 'none'];
}
