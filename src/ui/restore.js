// The dialog of a restore: the user selects what returns, reads the preview, and confirms it.

import { button, dialog, el, field, plain, plural, put, toBytes } from './dom.js';
import { isObject, isWritable, readPlan } from './plan.js';
import { losses, preview, result, summary } from './preview.js';
import { Writer } from './writer.js';

/** @typedef {import('./history.js').Query} Query */
/** @typedef {import('./plan.js').Plan} Plan */
/** @typedef {import('./plan.js').Step} Step */

/** @type {(name: string, label: string, checked?: boolean) => HTMLElement} */
const checkbox = (name, label, checked) => el('label', el('input', { type: 'checkbox', name, checked }), ` ${label}`);

export const leasedOption = () => checkbox('leased', 'Also keys that had a lease or a TTL');

/**
 * Opens the dialog. Returns a function that sets its fields, and begins the preview if they are complete.
 * @param {string} title
 * @param {(inputs: HTMLInputElement[]) => Query} queryOf
 * @returns {(content: unknown[], isComplete: boolean) => void}
 */
export function restoreDialog(title, queryOf) {
	const fields = el('fieldset.restore', { input: forgetPreview });
	const [status, lists] = [el('div', { role: 'status' }), el('fieldset.restore')];
	const closed = new AbortController();
	/** @type {Map<string, Step>} */
	const unticked = new Map();
	/** @type {Plan | null} What the next click writes. */
	let offered = null;
	let hasWritten = false;

	/** @param {Step} step */
	const isWanted = step => isWritable(step) && !unticked.has(step.key) && (!step.leased || (fields.elements.leased?.checked ?? true));

	function forgetPreview() {
		offered = null;
		put(status);
		put(lists);
		put(accept, 'Preview');
	}

	/** @param {Query} query */
	async function load(query) {
		put(status, el('p.note', 'Comparing…'));
		const omit = [...unticked.values()].filter(isObject).map(step => step.key);
		const plan = await readPlan({ ...query, omit, diff: true }, closed.signal).finally(() => put(status));
		if (plan.compared || omit.length) return plan;
		if (query.since) throw new Error('No such keys were deleted in this range.');
		throw new Error('There were no such keys at this moment. The timeline shows when they existed.');
	}

	/** @param {Plan} plan */
	function show(plan) {
		const chosen = plan.steps.filter(isWanted);
		offered = chosen.length ? plan : null;
		put(status, losses(plan.steps), summary(plan, chosen));
		put(lists, preview(plan, chosen, unticked, step => toggle(plan, step)));
		put(accept, offered ? `Restore ${plural(chosen.length, 'key')}` : 'Preview');
	}

	/** @type {(plan: Plan, step: Step) => Promise<void>} */
	async function toggle(plan, step) {
		if (!unticked.delete(step.key)) unticked.set(step.key, step);
		const focused = document.activeElement?.id ?? '';
		const positions = new Map([...lists.querySelectorAll('ul')].map(list => [list.ariaLabel, list.scrollTop]));
		fields.disabled = lists.disabled = accept.disabled = true;
		try {
			// Only the member knows what becomes of an object's dependents.
			show(isObject(step) ? await load(plan.query) : plan);
		} catch (error) {
			forgetPreview();
			unticked.delete(step.key);
			put(status, el('p.problem', error instanceof Error && error.message));
		}
		fields.disabled = lists.disabled = accept.disabled = false;
		for (const list of lists.querySelectorAll('ul')) list.scrollTop = positions.get(list.ariaLabel) ?? 0;
		document.getElementById(focused)?.focus();
	}

	/** @param {Plan} plan */
	async function restore(plan) {
		// Screen readers read each change.
		const writer = new Writer(text => status.textContent !== text && put(status, el('p', text)), closed.signal);
		let hasEnded = false;
		hasWritten = true;
		try {
			await writer.run(plan, isWanted);
			hasEnded = true;
		} finally {
			put(status, result(writer, plan, hasEnded));
			put(cancel, 'Close');
		}
	}

	async function submit() {
		const plan = offered;
		forgetPreview();
		fields.disabled = true;
		put(cancel, 'Cancel');
		try {
			if (plan) await restore(plan);
			else show(await load(queryOf([...fields.elements].filter(one => one.name))));
		} finally {
			fields.disabled = false;
		}
		// A repeated Enter must not confirm a preview that no one has read.
		cancel.focus({ preventScroll: true });
		// An empty message keeps the dialog open.
		return new Text();
	}

	const box = dialog(title, [fields, status, lists], 'Preview', submit);
	const [accept, cancel] = box.querySelectorAll('.actions button');
	box.addEventListener('close', () => {
		closed.abort();
		if (hasWritten) dispatchEvent(new Event('hashchange'));
	});
	return (content, isComplete) => {
		put(fields, content);
		unticked.clear();
		forgetPreview();
		if (isComplete) accept.click();
	};
}

/**
 * Restores the state of a moment. `scopes` has a choice for `Key`, `Prefix` or `Namespace`. The first one is selected.
 * @param {number} api
 * @param {Record<string, { name: string, at?: string, root?: string }>} scopes
 * @param {boolean} [isDeletion] Keys that exist stay as they are.
 */
export function openRestore(api, scopes, isDeletion) {
	const names = Object.keys(scopes);
	let [scope] = names;
	const setFields = restoreDialog('Restore an earlier state', ([selected, moment, deleted]) => {
		// The field shows bytes that aren't text as escapes.
		const { name: given, root } = scopes[scope];
		const name = selected.value === plain(given) ? given : toBytes(selected.value);
		const selection = scope === 'Namespace' ? { key: root, namespace: name } : { key: name };
		return { api, ...selection, prefix: scope !== 'Key', at: toBytes(moment.value.trim()), deletion: deleted?.checked ?? false };
	});

	/** @param {string} name */
	function choose(name) {
		scope = name;
		const { name: selected, at = '' } = scopes[scope];
		const choices = names.map(other => button(other, () => choose(other), { 'aria-pressed': String(other === scope) }));
		const notations = `an age (10m), a UTC time (17:48) or ${api === 3 ? 'rev:N' : 'an index'}`;
		const content = [
			names.length > 1 && el('div.choice', { role: 'group', 'aria-label': 'Scope' }, choices),
			field(scope, { name: 'selected', value: plain(selected), required: scope !== 'Prefix' }),
			field(`As it was at: ${notations}`, { name: 'at', value: at, required: true }),
			scope !== 'Key' && [checkbox('deleted', 'Only deleted keys', isDeletion), leasedOption()]
		];
		setFields(content, Boolean(at));
	}
	choose(scope);
}
