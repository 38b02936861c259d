// Shows the plan of a restore with its risks first, and afterwards the result. Lost data precedes both.

import { unified } from './diff.js';
import { ago, count, el, plain, plural, shown, time, toBytes, toUrl } from './dom.js';
import { restoreCommand } from './kubernetes.js';
import { isLeftOut, isWritable } from './plan.js';

/** @typedef {import('./plan.js').Plan} Plan */
/** @typedef {import('./plan.js').Step} Step */

const LISTED_MAX = 500;

/** @type {(step: Step) => string} */
const nameOf = step => (step.object ? toBytes(step.object) : step.key);

/** @type {(step: Step, isOpen?: boolean) => HTMLElement} */
function describe(step, isOpen) {
	const notes = [step.obstacle, !step.differs && step.reason, step.leased && 'had a lease or a TTL', ...(step.notes ?? [])].filter(Boolean);
	const name = el(step.object ? 'span' : 'code', { title: plain(step.key) }, shown(nameOf(step)));
	const text = [name, notes.length > 0 && el('small', shown(toBytes(notes.join('; '))))];
	return step.diff ? el('details', { open: isOpen }, el('summary', text), unified(step.shortDiff ?? step.diff)) : el('div', text);
}

/** @type {(label: string, steps: Step[], row: (step: Step) => unknown[]) => unknown} */
const listOf = (label, steps, row) =>
	steps.length > 0 && [
		el('ul.plan', { tabindex: 0, 'aria-label': label }, steps.slice(0, LISTED_MAX).map(step => el('li', row(step)))),
		steps.length > LISTED_MAX && el('p.note', `And ${count(steps.length - LISTED_MAX)} more.`)
	];

/** @type {(steps: Step[], text: string, row?: (step: Step) => unknown[]) => unknown} */
function warning(steps, text, row) {
	const sentence = `${plural(steps.length, 'key')} ${text}.`;
	return steps.length > 0 && el('div.warning', el('p', sentence), row && listOf(sentence, steps, row));
}

/**
 * The command for a key that is left out. A dependent may have been deleted after the end of a range.
 * @type {(plan: Plan, step: Step) => unknown}
 */
function command({ query, at }, { key, object, remedy }) {
	const moment = query.since ? `--since ${query.since}` : `--at rev:${at.revision}`;
	return remedy && el('code.command', shown(restoreCommand(key, object, moment, remedy)));
}

/** @type {(steps: Step[]) => unknown} */
export function losses(steps) {
	const lost = steps.filter(step => step.lost);
	const sentence = `The data of ${plural(lost.length, 'volume')} is lost.`;
	return lost.length > 0 && el('div.loss', el('h3', sentence), listOf(sentence, lost, step => [describe(step)]));
}

/** @type {(plan: Plan, chosen: Step[]) => HTMLElement} */
export function summary({ query, at, steps }, chosen) {
	const created = chosen.filter(step => !step.current).length;
	const moment = query.api === 3 ? `rev:${at.revision}` : `index ${at.index}`;
	const state = !query.since && ['State at ', moment, at.time && [', ', time(at.time), ` (${ago(at.time)})`], ': '];
	if (!steps.some(isWritable)) return el('p', state, el('b', 'Nothing to restore.'));
	return el('p', state, el('b', `${count(created)} to create, ${count(chosen.length - created)} to replace.`), ' All other keys stay.');
}

/**
 * @param {Plan} plan
 * @param {Step[]} chosen
 * @param {Map<string, Step>} unticked
 * @param {(step: Step) => void} toggle
 */
export function preview(plan, chosen, unticked, toggle) {
	const written = new Set(chosen);
	const steps = [...plan.steps.filter(step => !unticked.has(step.key)), ...unticked.values()];
	// A line keeps its place when it is unticked.
	steps.sort((one, other) => (nameOf(one) < nameOf(other) ? -1 : 1));

	/** @param {Step} step */
	const isOffered = step => written.has(step) || unticked.has(step.key);
	/** @param {Step} step */
	function row(step) {
		const checked = written.has(step);
		const action = step.obstacle ? 'blocked' : !checked ? 'skip' : step.current ? 'replace' : 'create';
		const box = { type: 'checkbox', id: `tick-${toUrl(step.key)}`, checked, 'aria-label': `Restore ${plain(nameOf(step))}` };
		return [
			isOffered(step) ? el('label', el('input', { ...box, change: () => toggle(step) }), el('b', action)) : el('b', action),
			describe(step, steps.length === 1),
			command(plan, step)
		];
	}

	const harmless = steps.filter(step => !step.obstacle && !step.risk && !step.differs);
	const skipped = harmless.filter(step => !isOffered(step));
	return [
		warning(steps.filter(step => step.obstacle), 'cannot be restored', row),
		warning(steps.filter(step => step.risk && step.reason && !step.differs), 'left out, because of a risk', row),
		warning(steps.filter(step => step.risk && isWritable(step)), 'to check first', row),
		warning(steps.filter(step => step.differs), 'changed since then. A live object can only be rolled back with kubectl', row),
		warning(skipped.filter(isWritable), 'had a lease or a TTL, and will be skipped'),
		warning(chosen.filter(step => step.leased && !step.newLease), 'had a lease or a TTL, but will never expire'),
		warning(chosen.filter(step => step.terminating), 'had a deletionTimestamp, so other objects may have been gone at this moment'),
		listOf('Keys to restore', harmless.filter(isOffered), row),
		skipped.length > 0 && el('details', el('summary.note', `${plural(skipped.length, 'key')} skipped`), listOf('Skipped keys', skipped, row))
	];
}

/** @type {(writer: import('./writer.js').Writer, plan: Plan, hasEnded: boolean) => unknown[]} */
export function result({ written, changed, problems, lost }, plan, hasEnded) {
	const keys = plural(written.size, 'key');
	const isSettled = (/** @type {Step} */ { key }) => written.has(key) || problems.some(problem => problem.key === key);
	const leftOut = plan.steps.filter(step => isLeftOut(step) && !isSettled(step));
	return [
		losses([...lost.values()]),
		hasEnded && !problems.length ? el('p', el('b', `Restored ${keys}.`)) : el('p.problem', `The restore has failed after writing ${keys}.`),
		plan.touch.size > 0 && el('p', 'If Pods stay missing, restart kube-controller-manager, or use kubectl rollout restart.'),
		warning(problems, 'to check', step => [el('b', isWritable(step) ? 'new risk' : 'failed'), describe(step), command(plan, step)]),
		warning(changed, 'changed after the preview', step => [el('b', 'kept'), describe(step)]),
		warning(leftOut, 'left out, as in the preview', step => [el('b', step.obstacle ? 'blocked' : 'skip'), describe(step), command(plan, step)])
	];
}
