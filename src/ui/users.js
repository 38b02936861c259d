// The users and roles of each API. `ringctl` changes them.

import { call, lockedApis, prefixEnd, request, setup, user } from './api.js';
import { el, put, records, shown, toBytes } from './dom.js';

/** @typedef {[name: string, details: string[]][]} Rows The details are byte strings. */
/** @typedef {{ permType?: 'WRITE' | 'READWRITE', key?: string, range_end?: string }} Permission */

const ACTIONS = { READ: 'read', WRITE: 'write', READWRITE: 'read and write' };

/** @type {(main: HTMLElement, parameters: object, signal: AbortSignal) => Promise<void>} */
export async function users(main, _, signal) {
	const box = el('div', el('p.note', 'Loading…'));
	main.append(el('h1', 'Users'), box);
	const locked = await lockedApis();
	const sections = [...setup.served].reverse().map(async api => [
		el('h2', `v${api} API`),
		el('p.note', locked.includes(api) ? 'Auth is enabled.' : 'Auth is disabled, so every client may do everything.'),
		await (api === 3 ? readV3 : readV2)(signal).then(
			([names, roles]) => el('div.columns', table('User', 'Roles', names), table('Role', 'Permissions', roles)),
			error => el('p.problem', error.isAboutLogin ? 'Log in as root to see users and roles.' : error.message)
		)
	]);
	put(box, await Promise.all(sections));
}

/** @type {(kind: string, title: string, rows: Rows) => HTMLElement} */
function table(kind, title, rows) {
	const cells = rows.map(([name, details]) => [shown(toBytes(name)), details.map(one => el('div', shown(one)))]);
	return el('div', rows.length ? records([kind, title], cells) : `No ${kind.toLowerCase()}s.`);
}

/** @type {(signal: AbortSignal) => Promise<Rows[]>} */
async function readV3(signal) {
	// Users without the role root may only see themselves.
	const { users: names = [], isOwn } = await call('auth/user/list', {}, signal).catch(error => {
		if (!user() || !error.isAboutLogin) throw error;
		return { users: [user()], isOwn: true };
	});
	const known = new Set(isOwn ? [] : (await call('auth/role/list', {}, signal)).roles);

	/** @type {Rows[]} */
	const [found, permitted] = [[], []];
	for (const name of names) {
		const { roles = [] } = await call('auth/user/get', { name }, signal);
		found.push([name, roles.map(toBytes)]);
		for (const role of roles) known.add(role);
	}
	for (const role of known) {
		if (role === 'root') permitted.push([role, ['everything']]);
		else permitted.push([role, ((await call('auth/role/get', { role }, signal)).perm ?? []).map(describe)]);
	}
	return [found, permitted];
}

/** @param {Permission} permission */
function describe({ permType, key = '', range_end = '' }) {
	const [action, first, end] = [ACTIONS[permType ?? 'READ'], atob(key), atob(range_end)];
	if (!end) return `${action} ${first}`;
	if (end === '\0') return `${action} all keys${first > '\0' ? ` from ${first}` : ''}`;
	return end === prefixEnd(first) ? `${action} prefix ${first}` : `${action} from ${first} to before ${end}`;
}

/** @type {(signal: AbortSignal) => Promise<Rows[]>} */
async function readV2(signal) {
	/** @param {string} kind */
	const list = async kind => (await (await request(`/v2/auth/${kind}`, { api: 2, signal })).json())[kind] ?? [];
	/** @type {{ user: string, roles?: { role: string }[] }[]} */
	const names = await list('users');
	/** @type {{ role: string, permissions: { kv: Record<string, string[] | null> } }[]} */
	const roles = await list('roles');
	return [
		names.map(one => [one.user, (one.roles ?? []).map(({ role }) => toBytes(role))]),
		roles.map(({ role, permissions: { kv } }) => [
			role,
			Object.entries(kv).flatMap(([action, keys]) => (keys ?? []).map(key => toBytes(`${action} ${key}`)))
		])
	];
}
