// Restores a key, a prefix or a Kubernetes namespace after a preview. Keys that change in the meantime aren't overwritten.

import { Failure, call, lines, request, write } from './api.js';
import { ago, button, count, dialog, el, field, plain, plural, put, shown, time, toBytes, toQuery, toUrl } from './dom.js';
import { unified } from './diff.js';

/**
 * A key in the server's plan.
 * @typedef {object} Step
 * @property {number} api
 * @property {string} key
 * @property {string} value
 * @property {number} created
 * @property {number} current The revision or index that the key must still have, or 0 if it must not exist.
 * @property {boolean} [dir]
 * @property {boolean} [leased]
 * @property {boolean} [terminating]
 * @property {string} [newLease]
 * @property {string} [obstacle]
 * @property {string} [object]
 * @property {string} [diff]
 * @property {string} [shortDiff]
 * @property {string} [reason] Why a Kubernetes object is skipped.
 * @property {string[]} [notes]
 * @property {number} [rank] Objects are written in this order.
 */

/** @typedef {{ steps: Step[], at: { revision: number, index: number, time?: string } }} Plan */

const LISTED_MAX = 500;
const PLAN_BYTES_MAX = 64 << 20;

/** @type {(line: Record<string, string>, name: string) => string} */
const bytesOf = (line, name) => (name in line ? toBytes(line[name]) : atob(line[`${name}Base64`] ?? ''));

/** @type {(api: number, query: string, at: string, signal: AbortSignal) => Promise<Plan>} */
async function readPlan(api, query, at, signal) {
	const steps = [];
	let [page, compared, bytes] = [toQuery({ at }), 0, 0];
	let end;
	while (page) {
		const path = `/history/at?undo=true&diff=true&api=${api}&${query}&${page}`;
		end = undefined;
		for await (const line of lines(await request(path, { api, signal, isStream: true }))) {
			if (line.error) throw new Error(line.error);
			if (line.end) end = line;
			else steps.push({ ...line, key: bytesOf(line, 'key'), value: bytesOf(line, 'value') });
			bytes += JSON.stringify(line).length;
		}

		if (!end) throw new Error('The response is incomplete. Try again.');
		if (bytes > PLAN_BYTES_MAX) throw new Error('This is too much data for a browser. Use ringctl restore.');
		for (const line of end.skipped) steps.push({ ...line, key: bytesOf(line, 'key') });
		compared += end.compared;
		page = end.next && toQuery({ at: end.moment, continue: end.next });
	}

	if (!compared) throw new Error('There were no such keys at this moment. The timeline shows when they existed.');
	return { steps, at: end.at };
}

/**
 * Returns false if the key has changed since the preview.
 * @param {Step} step
 */
async function writeStep({ api, key, value, current, dir, newLease = '0' }) {
	try {
		if (dir) return (await request(`/v2/keys${toUrl(key)}?dir=true&prevExist=false`, { api, method: 'PUT' })).ok;
		if (api === 2) return await write(api, key, value, current ? { modified: current } : null, 0);

		const lease = String(BigInt.asIntN(64, BigInt(`0x${newLease}`)));
		const compare = [{ key: btoa(key), target: 'MOD', result: 'EQUAL', mod_revision: String(current) }];
		const success = [{ request_put: { key: btoa(key), value: btoa(value), lease } }];
		return (await call('kv/txn', { compare, success })).succeeded === true;
	} catch (error) {
		if (error instanceof Failure && /^(Not a |Key already)|lease not found/.test(error.message)) return false;
		throw error;
	}
}

/** @type {(steps: Step[], action: (step: Step) => string) => unknown[]} */
function listOf(steps, action) {
	const items = steps.slice(0, LISTED_MAX).map(step => {
		const notes = [step.obstacle, step.reason, step.leased && 'had a lease or a TTL', ...(step.notes ?? [])].filter(Boolean);
		const name = [el('code', shown(step.key)), notes.length > 0 && el('small', ' ', shown(toBytes(notes.join('; '))))];
		const diff = step.diff && unified(step.shortDiff ?? step.diff);
		const content = diff ? el('details', { open: steps.length === 1 }, el('summary', name), diff) : el('span', name);
		return el('li', el('b', action(step)), content);
	});
	const more = steps.length - items.length;
	return [el('ul.plan', items), more > 0 && el('p.note', `And ${count(more)} more.`)];
}

/** @type {(steps: Step[], text: string) => unknown} */
const warning = (steps, text) => steps.length > 0 && el('p.warning', `${plural(steps.length, 'key')} ${text}.`);

/** @type {(api: number, plan: Plan, chosen: Step[]) => unknown[]} */
function preview(api, { steps, at }, chosen) {
	const written = new Set(chosen);
	const created = chosen.filter(step => !step.current);
	const blocked = steps.filter(step => step.obstacle);
	const skipped = steps.filter(step => !written.has(step) && !step.obstacle);
	const permanent = chosen.filter(step => step.leased && !step.newLease);
	const terminating = chosen.filter(step => step.terminating);

	const state = [api === 3 ? `rev:${at.revision}` : `index ${at.index}`, at.time && [', ', time(at.time), ` (${ago(at.time)})`]];
	const counts = `${count(created.length)} to create, ${count(chosen.length - created.length)} to replace.`;
	/** @param {Step} step */
	const action = step => (step.obstacle ? 'blocked' : !written.has(step) ? 'skip' : step.current ? 'replace' : 'create');
	return [
		el('p', 'State at ', state, ': ', el('b', counts), ' All other keys stay.'),
		listOf([...blocked, ...chosen, ...skipped], action),
		warning(blocked, 'cannot be restored. Options such as --yaml belong to ringctl restore'),
		warning(skipped.filter(step => step.leased), 'had a lease or a TTL, and will be skipped'),
		warning(permanent, 'had a lease or a TTL, but will never expire'),
		warning(terminating, 'had a deletionTimestamp, so other objects may have been gone at this moment')
	];
}

/** @type {(steps: Step[], status: Element, signal: AbortSignal) => Promise<void>} */
async function writeAll(steps, status, signal) {
	const changed = [];
	let restored = 0;
	try {
		for (const step of steps.sort((one, other) => (one.rank ?? 0) - (other.rank ?? 0) || one.created - other.created)) {
			signal.throwIfAborted();
			put(status, el('p', `Restoring… ${count(restored)} of ${count(steps.length)}`));
			if (await writeStep(step)) restored += 1;
			else changed.push(step);
		}
	} finally {
		const kept = [warning(changed, 'changed after the preview'), listOf(changed, () => 'kept')];
		put(status, el('p', el('b', `Restored ${plural(restored, 'key')}.`)), kept);
	}
}

/** @type {(name: string, label: string, checked?: boolean) => HTMLElement} */
const checkbox = (name, label, checked) => el('label', el('input', { type: 'checkbox', name, checked }), ` ${label}`);

/**
 * Opens the dialog. `scopes` has a choice for `Key`, `Prefix` or `Namespace`, each with the moment whose state returns. The first
 * one is selected.
 * @param {number} api
 * @param {Record<string, { name: string, at?: string }>} scopes
 * @param {boolean} [isDeletion] Keys that exist stay as they are.
 */
export function openRestore(api, scopes, isDeletion) {
	let [scope] = Object.keys(scopes);
	const notations = `an age (10m), a UTC time (17:48) or ${api === 3 ? 'rev:N' : 'an index'}`;
	const fields = el('fieldset.restore', { input: forgetPreview });
	/** @param {string} name */
	const choice = name =>
		button(name, () => choose(name), { 'aria-pressed': String(name === scope) });
	const status = el('div', { role: 'status' });
	const closed = new AbortController();
	/** @type {Step[]} The keys that the next click writes. */
	let chosen = [];
	let hasWritten = false;

	function forgetPreview() {
		chosen = [];
		put(status);
		put(accept, 'Preview');
	}

	/** @param {string} name */
	function choose(name) {
		scope = name;
		const { name: selected, at = '' } = scopes[scope];
		put(
			fields,
			Object.keys(scopes).length > 1 && el('div.choice', { role: 'group', 'aria-label': 'Scope' }, Object.keys(scopes).map(choice)),
			field(scope, { name: 'selected', value: plain(selected), required: scope !== 'Prefix' }),
			field(`As it was at: ${notations}`, { name: 'at', value: at, required: true }),
			scope !== 'Key' && [
				checkbox('deleted', 'Only deleted keys', isDeletion),
				checkbox('leased', 'Also keys that had a lease or a TTL')
			]
		);
		forgetPreview();
		if (at) accept.click();
	}

	/** @param {HTMLFormElement} form */
	async function showPreview(form) {
		// A form also remembers the fields that it once had.
		const [selected, moment, deleted, leased] = form.querySelectorAll('input');

		// The field shows bytes that aren't text as escapes.
		const given = scopes[scope].name;
		const name = toUrl(selected.value === plain(given) ? given : toBytes(selected.value));
		const selection = scope === 'Namespace' ? `namespace=${name}` : `key=${name}&prefix=${scope === 'Prefix'}`;
		put(status, el('p.note', 'Comparing…'));
		const query = `${selection}&deletion=${Boolean(deleted?.checked)}`;
		const plan = await readPlan(api, query, toBytes(moment.value.trim()), closed.signal).finally(() => put(status));

		chosen = plan.steps.filter(step => !step.obstacle && !step.reason && (!step.leased || (leased?.checked ?? true)));
		put(status, preview(api, plan, chosen));
		if (chosen.length) put(accept, `Restore ${plural(chosen.length, 'key')}`);
		// A repeated Enter must not confirm a preview that no one has read.
		cancel.focus();
	}

	/** @param {HTMLFormElement} form */
	async function submit(form) {
		const steps = chosen;
		forgetPreview();
		hasWritten ||= steps.length > 0;
		fields.disabled = true;
		put(cancel, 'Cancel');
		try {
			await (steps.length ? writeAll(steps, status, closed.signal) : showPreview(form));
		} finally {
			fields.disabled = false;
			if (steps.length) put(cancel, 'Close');
		}
		// An empty message keeps the dialog open.
		return new Text();
	}

	const box = dialog('Restore an earlier state', [fields, status], 'Preview', submit);
	const [accept, cancel] = box.querySelectorAll('.actions button');
	box.addEventListener('close', () => {
		closed.abort();
		if (hasWritten) dispatchEvent(new Event('hashchange'));
	});
	choose(scope);
}
