// Requests to this member. Keys and values are byte strings (see dom.js).
//
// Writes fail if the key has changed since it was read. Only empty v2 directories are deleted.

import { fromArray, toArray, toBytes, toQuery, toUrl } from './dom.js';

const TIMEOUT_MS = 20000;
/** After this time, a key is shown without the confirmation of a quorum. */
const QUORUM_MS = 2000;
const STORED = 'ringd-login';

let login = JSON.parse(sessionStorage.getItem(STORED) ?? 'null');
let token = null;
/** The APIs that require a login, as a promise. */
let locked = null;

/** The APIs that this member serves, and those of them that have auth, as of the last `lockedApis`. */
export const setup = { served: [2, 3], locked: [], noGateway: false, noHistory: false };

export const user = () => login?.user;

/** An error response. `status` is 0 if there was no response. */
export class Failure extends Error {
	constructor(status, message, code) {
		super(message);
		Object.assign(this, { status, code });
	}

	/** Whether a login could help. */
	get isAboutLogin() {
		return [401, 403].includes(this.status) || /user (name )?is empty|permission/.test(this.message);
	}
}

async function failure(response) {
	const text = await response.text();
	let body = {};
	try {
		body = JSON.parse(text);
	} catch {
		// The text is the message.
	}
	const message = [body.message ?? body.error ?? text.trim(), body.cause].filter(Boolean).join(': ');
	return new Failure(response.status, message || `Status ${response.status}`, body.errorCode ?? body.code);
}

const basicAuth = ({ user: name, password }) => ({ Authorization: `Basic ${btoa(toBytes(`${name}:${password}`))}` });

/** The headers with the login for these APIs. */
async function authorization(apis) {
	const headers = apis.includes(2) ? basicAuth(login) : {};
	if (apis.includes(3)) token ??= authenticate(login).catch(() => null);
	const known = apis.includes(3) && (await token);
	return known ? { ...headers, 'Grpc-Metadata-Token': known } : headers;
}

const authenticate = async ({ user: name, password }) =>
	(await callAsGuest('auth/authenticate', { name, password })).token;

/** Sends a request with the login for an API, or for a list of them. Streams have no time limit. */
export async function request(path, options = {}) {
	const { api, signal, isStream, headers, ...rest } = options;
	// Without a login, the v2 API has the permissions of guests, but the v3 API has none.
	const apis = api ? (await (locked ??= askLocked())).filter(one => [api].flat().includes(one)) : [];
	if (api === 3 && apis.length && !login) throw new Failure(401, 'The v3 API requires a login');
	const limits = [signal, !isStream && AbortSignal.timeout(TIMEOUT_MS)].filter(Boolean);
	const known = { ...headers, ...(login && (await authorization(apis))) };
	let response;
	try {
		response = await fetch(path, { ...rest, headers: known, signal: AbortSignal.any(limits), cache: 'no-store' });
	} catch (error) {
		if (signal?.aborted) throw error;
		throw new Failure(0, 'This member does not answer. Its process may be stopped, or it waits for the other members.');
	}
	if (response.ok) return response;
	const refusal = await failure(response);
	if (token && /invalid auth token/.test(refusal.message)) {
		// Tokens expire when they aren't used.
		token = null;
		if (!options.isAgain) return request(path, { ...options, isAgain: true });
	}
	throw refusal;
}

/** The URL of a v3 call. Without the gateway, the console has its own routes for calls that only read. */
export const callUrl = path => `${setup.noGateway ? '/ui' : ''}/v3/${path}`;

export const isReadOnly = api => api === 3 && setup.noGateway;

/** Calls the v3 API, by default without a login. */
async function callAsGuest(path, message = {}, options = {}) {
	const body = JSON.stringify(message);
	return (await request(callUrl(path), { method: 'POST', body, ...options })).json();
}

export const call = (path, message, signal) => callAsGuest(path, message, { api: 3, signal });

async function askLocked() {
	const asked = request('/ui/apis').then(async response => ({ noGateway: false, noHistory: false, ...(await response.json()) }));
	return Object.assign(setup, await asked.catch(() => ({}))).locked;
}

/** Which APIs require a login now. */
export const lockedApis = () => (locked = askLocked());

/** Asks a route of the console about a key, and sends the bytes in `values` if there are any. */
async function ask(route, parameters, values, signal) {
	const post = values !== undefined && { method: 'POST', body: toArray(values) };
	return (await request(`/ui/${route}?${toQuery(parameters)}`, { api: parameters.api, signal, ...post })).json();
}

/** Whether the user may `write` a key or all keys below a prefix, and read their `history`. */
export async function permissions(api, key, prefix) {
	const all = { write: true, history: true };
	const isOpen = !(await (locked ??= askLocked())).includes(api);
	// If they are unknown, the member still checks each request.
	const found = isOpen ? all : await ask('permissions', { api, key, prefix }).catch(error => (error.isAboutLogin ? {} : all));
	return { ...found, write: found.write && !isReadOnly(api) };
}

/** The `format` of a value, its `text` if it comes from Kubernetes, and `secretsHidden`. */
export const decode = (parameters, value, signal) => ask('decode', parameters, value, signal);

/** The `diff` of two values, and `secretsHidden`. */
export const compare = (parameters, before, after) =>
	ask('diff', { ...parameters, before: before?.length.toString() }, (before ?? '') + after);

/** The members, each with its `id` in hexadecimal. */
export async function listMembers() {
	await lockedApis();
	if (setup.served.includes(2)) return (await (await request('/v2/members')).json()).members;
	const { members } = await call('cluster/member/list');
	return members.map(({ ID, name = '', clientURLs = [] }) => ({ id: BigInt(ID).toString(16), name, clientURLs }));
}

/** The v3 keys and prefixes that the user may read. */
export async function permittedPrefixes() {
	const { roles = [] } = await call('auth/user/get', { name: login.user });
	const found = await Promise.all(roles.map(role => call('auth/role/get', { role })));
	return found.flatMap(({ perm = [] }) => perm.filter(one => one.permType !== 'WRITE').map(one => atob(one.key)));
}

/** Logs in. Returns a message if the password is known to be wrong. */
export async function logIn(name, password) {
	// Other requests must not use the password before it is checked.
	const entered = { user: name, password };
	const apis = await lockedApis();
	const listRoot = () => request(`/ui/ls?${toQuery({ api: 2, path: '/', limit: 1 })}`, { headers: basicAuth(entered) });
	const checks = apis.map(api => (api === 3 ? authenticate(entered) : listRoot()));
	const isRefused = (await Promise.allSettled(checks)).every(({ status }) => status === 'rejected');
	// The v2 API doesn't tell a wrong password from a missing permission, which only root surely has.
	if (isRefused && apis.length && (apis.includes(3) || name === 'root')) return 'The user name or the password is wrong.';

	[login, token] = [entered, null];
	sessionStorage.setItem(STORED, JSON.stringify(login));
	return null;
}

export function logOut() {
	[login, token] = [null, null];
	sessionStorage.removeItem(STORED);
}

/** The end of the range of keys that begin with a prefix. */
export function prefixEnd(prefix) {
	const rest = prefix.replace(/\xff+$/, '');
	return rest ? rest.slice(0, -1) + String.fromCharCode(rest.charCodeAt(rest.length - 1) + 1) : '\0';
}

/** The v3 range of all keys below a prefix. */
export const below = prefix => ({ key: btoa(prefix || '\0'), range_end: btoa(prefixEnd(prefix)) });

async function page(api, path, parameters, signal) {
	const response = await request(`/ui/ls?${toQuery({ api, path, ...parameters })}`, { api, signal });
	const { entries, ...rest } = await response.json();
	return { entries: entries.map(entry => ({ ...entry, name: atob(entry.name) })), ...rest };
}

/** A page of keys. A response covers only a part of them, so requests repeat until there are enough entries. */
export async function list(api, path, { from, find, kind, limit = 200, signal, progress } = {}) {
	const entries = [];
	let next = from;
	let revision;
	do {
		const parameters = { kind, find, limit: limit - entries.length, continue: next };
		const found = await page(api, path, parameters, signal);
		entries.push(...found.entries);
		next = found.next;
		revision ??= found.revision;
		progress?.(entries);
	} while (next && entries.length < limit);
	return { entries, next, revision };
}

/** The number and the size of the keys in each directory, largest first. */
export async function sizes(api, path, { signal, progress } = {}) {
	const groups = new Map();
	const sorted = () => [...groups.values()].filter(group => group.keys).sort((one, other) => other.bytes - one.bytes);
	let next;
	do {
		const found = await page(api, path, { kind: 'sizes', limit: 1000, continue: next }, signal);
		const sum = field => found.entries.reduce((total, entry) => total + (entry[field] ?? 0), 0);
		// The v2 API sends the total, but not all directories if there are many.
		if (found.keys) found.entries.push({ name: '', keys: found.keys - sum('keys'), bytes: found.bytes - sum('bytes') });
		for (const { name, keys = 0, bytes = 0 } of found.entries) {
			const before = groups.get(name) ?? { keys: 0, bytes: 0 };
			groups.set(name, { name, keys: before.keys + keys, bytes: before.bytes + bytes });
		}
		next = found.next;
		progress?.(sorted());
	} while (next);
	return sorted();
}

const keyUrl = key => `/v2/keys${toUrl(key)}`;

/** Reads a key for display. `isUnconfirmed` tells that it is the copy of this member, because no quorum has answered. */
export async function readAvailable(api, key, signal) {
	try {
		return { found: await read(api, key, api === 3 ? AbortSignal.any([signal, AbortSignal.timeout(QUORUM_MS)]) : signal) };
	} catch (error) {
		if (api === 2 || signal.aborted || error.isAboutLogin) throw error;
		return { found: await read(api, key, signal, true), isUnconfirmed: true };
	}
}

/** A key with its value, or null if it doesn't exist. */
export async function read(api, key, signal, serializable = false) {
	if (api === 3) {
		const { kvs: [kv] = [] } = await call('kv/range', { key: btoa(key), serializable }, signal);
		return kv ? { ...kv, value: atob(kv.value ?? ''), modified: kv.mod_revision, created: kv.create_revision } : null;
	}
	let response;
	try {
		response = await request(keyUrl(key), { api, signal });
	} catch (error) {
		if (error.code === 100) return null;
		throw error;
	}
	const { node } = await response.json();
	const found = { ...node, modified: node.modifiedIndex, created: node.createdIndex, expires: node.expiration };
	if (node.dir) return found;
	found.value = toBytes(node.value);
	if (!node.value.includes('\ufffd')) return found;
	// The v2 API replaces bytes that aren't text.
	const raw = await request(`/ui/value?path=${toUrl(key)}`, { api, signal });
	found.value = fromArray(new Uint8Array(await raw.arrayBuffer()));
	const again = await (await request(keyUrl(key), { api, signal })).json();
	return again.node.modifiedIndex === found.modified ? found : read(api, key, signal);
}

/**
 * Writes a key if it is still in the state `old`, which is null for a new key. Returns whether it was written. A TTL or
 * lease remains.
 */
export async function write(api, key, value, old, ttl) {
	if (api === 3) {
		const put = { key: btoa(key), value: btoa(value) };
		if (old) put.ignore_lease = true;
		else if (ttl) put.lease = (await call('lease/grant', { TTL: ttl })).ID;
		return transact(key, old, { request_put: put });
	}
	const left = old?.expires ? Math.max(1, Math.ceil((Date.parse(old.expires) - Date.now()) / 1000)) : ttl;
	const fields = [`value=${toUrl(value, /[^\w.~-]/g)}`, condition(old)];
	if (left) fields.push(`ttl=${left}`);
	const headers = { 'Content-Type': 'application/x-www-form-urlencoded' };
	return conditional(request(keyUrl(key), { api, method: 'PUT', headers, body: fields.join('&') }));
}

/** Deletes a key if it is still in the state `old`. Returns whether it was deleted. */
export async function remove(api, key, old) {
	if (api === 3) return transact(key, old, { request_delete_range: { key: btoa(key) } });
	const query = old.dir ? 'dir=true' : condition(old);
	return conditional(request(`${keyUrl(key)}?${query}`, { api, method: 'DELETE' }));
}

const condition = old => (old ? `prevIndex=${old.modified}` : 'prevExist=false');

async function transact(key, old, operation) {
	const compare = old
		? { key: btoa(key), target: 'MOD', result: 'EQUAL', mod_revision: String(old.modified) }
		: { key: btoa(key), target: 'CREATE', result: 'EQUAL', create_revision: '0' };
	const { succeeded } = await call('kv/txn', { compare: [compare], success: [operation] });
	return succeeded === true;
}

/** Errors of the v2 API about the state of the key: missing, changed, a directory, existing, and not empty. */
const CHANGED = [100, 101, 102, 105, 108];

async function conditional(response) {
	try {
		await response;
		return true;
	} catch (error) {
		if (CHANGED.includes(error.code)) return false;
		throw error;
	}
}

/** Deletes all v3 keys below a prefix, if none of them has changed after `revision`. Returns their number, or null. */
export async function removeBelow(prefix, revision) {
	const range = below(prefix);
	const compare = { ...range, target: 'MOD', result: 'LESS', mod_revision: String(Number(revision) + 1) };
	const done = await call('kv/txn', { compare: [compare], success: [{ request_delete_range: range }] });
	return done.succeeded ? Number(done.responses[0].response_delete_range.deleted ?? 0) : null;
}

/** The lines of a streamed response, as objects. */
export async function* lines(response) {
	const decoder = new TextDecoder();
	let rest = '';
	for (const reader = response.body.getReader(); ;) {
		const { done, value } = await reader.read();
		rest += decoder.decode(value, { stream: !done });
		const complete = rest.split('\n');
		rest = done ? '' : complete.pop();
		for (const line of complete) if (line.trim()) yield JSON.parse(line);
		if (done) return;
	}
}
