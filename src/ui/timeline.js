// The changes of keys, from the write-ahead log: one row for each key, and a mark for each change.

import { lines, lockedApis, permissions, read, request, write } from './api.js';
import { diff, loadDiff } from './diff.js';
import {
	button,
	dialog,
	duration,
	el,
	field,
	go,
	link,
	linkTo,
	plain,
	plural,
	put,
	shortened,
	shown,
	time,
	toBytes,
	toQuery,
	toUrl,
	utc
} from './dom.js';
import { folder, parentOf } from './keys.js';
import { openRestore } from './restore.js';

const LIMIT = 200;
/** If a log entry changes more keys, they can share a row. */
const KEYS_MAX = 5;
/** Changes that are closer than this part of the width share one mark. */
const NEAR = 0.015;

/** A field of a change as bytes, or null if the change doesn't have it. */
const bytesOf = (change, field) =>
	`${field}Base64` in change ? atob(change[`${field}Base64`]) : field in change ? toBytes(change[field]) : null;

const isDeletion = ({ action }) => /delete|expire/i.test(action);

const idOf = change => `${change.api}.${change.index ?? change.revision}.${bytesOf(change, 'key')}`;

/** The results of `/history` or `/history/at`, and the last line. `exclude` has prefixes with spaces between them. */
async function search(path, { key = '', exclude = '', ...rest }, signal) {
	const excluded = exclude.split(' ').map(prefix => toQuery({ exclude: prefix }));
	const query = [`key=${toUrl(key)}`, toQuery(rest), ...excluded].filter(Boolean).join('&');
	const response = await request(`${path}?${query}`, { api: Number(rest.api) || [2, 3], signal, isStream: true });
	const found = [];
	for await (const line of lines(response)) {
		if (line.error) throw new Error(line.error);
		if (line.end) return { found, end: line };
		found.push(line);
	}
	throw new Error('The response is incomplete. Try again.');
}

/** A search in both APIs omits the one in which the user may not read the keys. Returns this API, if any. */
async function omittedApi({ api, key, prefix, namespace }) {
	for (const one of api || namespace ? [] : await lockedApis()) {
		if (!(await permissions(one, key, prefix)).history) return one;
	}
	return null;
}

export async function timeline(main, parameters, signal) {
	const note = el('p.note', { role: 'status' }, 'Searching the history…');
	main.append(el('h1', 'Timeline'), filters(parameters), note);

	const { change: selected, ...rest } = parameters;
	const query = { limit: LIMIT, ...rest, prefix: Boolean(rest.prefix || !rest.key) };
	// Times can be pasted as they are shown.
	for (const name of ['from', 'to']) query[name] &&= query[name].replace(/ UTC$/, '');
	let changes, end, omitted;
	try {
		[{ found: changes, end }, omitted] = await Promise.all([search('/history', query, signal), omittedApi(query)]);
	} catch (error) {
		note.textContent = error.message;
		return;
	}
	put(
		note,
		omitted && el('span.problem', `You have no permission to read this history in the v${omitted} API. `),
		changes.length ? `${plural(changes.length, 'change')}. ` : !omitted && 'No changes were found. ',
		end.begin?.time && ['The history reaches back to ', time(end.begin.time), '. '],
		end.gaps?.length && 'Another member may know more changes, because this one was behind for some time. ',
		end.next && linkTo('timeline', { ...rest, continue: end.next }, 'Show older changes')
	);
	if (!changes.length || signal.aborted) return;

	let details = el('p.note', 'Select a mark to see what has changed, and to restore an earlier value.');
	const marks = new Map();
	const select = async change => {
		history.replaceState(null, '', link('timeline', { ...rest, change: idOf(change) }));
		for (const mark of marks.values()) mark.ariaPressed = mark === marks.get(change) || null;

		// Each selection has its own element, so that a late response can't replace a newer one.
		const box = el('section.details.change', el('p.note', 'Loading…'));
		details.remove();
		details = box;
		marks.get(change).closest('.row').after(box);
		await showChange(box, change, end.hidden, rest, signal);
		box.scrollIntoView({ block: 'nearest' });
	};
	main.append(...chart(changes, marks, select), details);
	const wanted = changes.find(change => idOf(change) === selected);
	if (wanted) await select(wanted);
}

function filters(parameters) {
	const text = (name, label, placeholder) => field(label, { name, placeholder, value: plain(parameters[name] ?? '') });
	const flag = (name, label) => el('label.flag', el('input', { type: 'checkbox', name, value: 1, checked: parameters[name] }), label);
	return el(
		'form.filters.history',
		{
			submit(event) {
				const values = [...new FormData(event.target)].map(([name, value]) => [name, toBytes(value.trim())]);
				go('timeline', { api: parameters.api, ...Object.fromEntries(values) });
			}
		},
		text('key', 'Key', 'all keys'),
		flag('prefix', ' and all below it'),
		text('exclude', 'Without prefixes', 'e.g. /registry/leases/'),
		text('namespace', 'Kubernetes namespace', 'all'),
		text('from', 'From (UTC)', '2h or 17:48'),
		text('to', 'To (UTC)', 'now'),
		text('user', 'User', 'all'),
		flag('deleted', ' only deletions'),
		el('button', 'Show')
	);
}

/** The rows, with the key that was changed last on top, and a legend. `buttons` receives the mark of each change. */
function chart(changes, buttons, select) {
	const users = [...new Set(changes.map(({ user }) => user ?? ''))].reverse();
	const color = ({ user }) => `--hue:${40 + ((175 + users.indexOf(user ?? '') * 110) % 280)};`;
	const moments = changes.map(change => Date.parse(change.time));
	const [begin, end] = [Math.min(...moments), Math.max(...moments)];
	const keyOf = change => `${change.api} ${bytesOf(change, 'key')}`;
	const [keys, entries] = [keyOf, ({ raft }) => raft].map(property => Map.groupBy(changes, property));
	// Keys that only a large transaction or deletion has changed share a row.
	const isShared = change => entries.get(change.raft).length > KEYS_MAX && keys.get(keyOf(change)).length === 1;
	const rows = Map.groupBy(changes, change => (isShared(change) ? change.raft : keyOf(change)));
	const rowOf = all => {
		const marks = [];
		for (const change of all) {
			const at = end > begin ? (Date.parse(change.time) - begin) / (end - begin) : 0.5;
			if (marks.at(-1)?.at - at < NEAR) marks.at(-1).changes.push(change);
			else marks.push({ at, changes: [change], next: marks.at(-1)?.at ?? 1 });
		}
		const key = bytesOf(all[0], 'key');
		return el(
			'div.row',
			el(
				'a',
				{ href: link('keys', { api: all[0].api, key }), title: plain(key) },
				isShared(all[0]) && `${plural(all.length, 'key')}: `,
				shortened(key)
			),
			el('div.track', marks.map(mark => markOf(mark, color(mark.changes[0]), buttons, select)).reverse())
		);
	};
	return [
		el('div', [...rows.values()].map(rowOf), el('div.axis', time(begin), end > begin && time(end))),
		el(
			'p.legend',
			users.map(
				user =>
					(user || users.length > 1) && el('span', el('i.mark', { style: color({ user }) }), user || 'unknown user')
			),
			changes.some(isDeletion) && el('span', el('i.mark.gone'), 'deleted or expired')
		)
	];
}

/** A mark, and a line to the next one while the key exists. */
function markOf({ at, changes, next }, color, buttons, select) {
	const [newest] = changes;
	const mark = button(
		changes.length > 1 ? changes.length : '',
		() => {
			if (changes.length === 1) return select(newest);
			const choose = change =>
				button([shown(bytesOf(change, 'key')), ` ${describe(change)}`], () => {
					box.close();
					select(change);
				});
			const box = dialog('Select a change', el('div.changes', changes.map(choose)));
			return undefined;
		},
		{
			class: isDeletion(newest) ? 'mark gone' : 'mark',
			style: `${color}left:${at * 100}%`,
			title: describe(newest)
		}
	);
	for (const change of changes) buttons.set(change, mark);
	return [!isDeletion(newest) && el('i.alive', { style: `left:${at * 100}%;width:${(next - at) * 100}%` }), mark];
}

const verb = ({ action }) =>
	/delete/i.test(action)
		? 'deleted'
		: ({ create: 'created', expire: 'expired', refresh: 'renewed' }[action] ?? 'written');

const describe = change =>
	[verb(change), utc(change.time), change.user && `by ${change.user}`, change.manager && `(${plain(toBytes(change.manager))})`]
		.filter(Boolean)
		.join(' ');

/** The same change with the diff of its whole values. The list has only their first bytes. */
async function withDiff(change, secrets, signal) {
	const [key, entry] = [bytesOf(change, 'key'), `raft:${change.raft}`];
	const { found } = await search('/history', { key, api: change.api, from: entry, to: entry, diff: true, secrets }, signal);
	const same = found.find(other => idOf(other) === idOf(change));
	if (same?.diff === undefined) throw new Error('they are no longer in the history.');
	return same;
}

/** The moment after a change, or the one before it. */
const momentOf = ({ api, index, revision }, isBefore) => (api === 3 ? `rev:${revision - isBefore}` : `${index - isBefore}`);

/** Kubernetes deletes a namespace in many steps. Returns the first one if the change is among them, or else the change. */
async function firstStep(namespace, change, signal) {
	const query = { key: `/registry/namespaces/${namespace}`, api: 3, to: momentOf(change, 0), diff: true, limit: 50 };
	const { found } = await search('/history', query, signal);
	// The creation of the namespace ends the search, because earlier changes belong to another one with the same name.
	const first = found.find(step => step.prevValueBytes === undefined || /^\+ {2}deletionTimestamp:/m.test(step.diff));
	return first?.prevValueBytes ? first : change;
}

/** Buttons that bring many keys back to their state before a change. */
async function undoButtons(change, filter, signal) {
	const [{ api }, changed] = [change, bytesOf(change, 'key')];
	const directory = bytesOf(change, 'directory') ?? (change.dir ? changed : parentOf(changed));
	const key = folder(api, (filter.prefix && filter.key) || directory);
	const namespace = api === 3 && (filter.namespace || /(?<=^Namespace )\S+|(?<= )[^/ ]+(?=\/)/.exec(change.object ?? '')?.[0]);
	const may = async prefix => Object.values(await permissions(api, prefix, true)).every(Boolean);
	const openNamespace = async ({ target }) => {
		target.disabled = true;
		// If the moment is unknown, the user enters it.
		const at = await firstStep(namespace, change, signal).then(step => momentOf(step, 1), () => '');
		target.disabled = false;
		if (!signal.aborted) openRestore({ api, namespace, at });
	};
	return [
		key && (await may(key)) && button('Restore this prefix…', () => openRestore({ api, key, prefix: true, at: momentOf(change, 1) })),
		namespace && (await may('/registry/')) && button('Restore the namespace…', openNamespace)
	];
}

async function showChange(box, change, isHidden, filter, signal) {
	const [key, before, after] = ['key', 'prevValue', 'value'].map(field => bytesOf(change, field));
	const who = Object.entries({ user: change.user, address: change.client, program: change.program })
		.filter(([, text]) => text)
		.map(pair => pair.join(' '))
		.join(', ');
	const unknown = isHidden ? 'Log in as root to see who made this change.' : 'It is not known who made this change.';
	const action = (label, isBefore) => button(label, () => restore(key, change, isBefore));
	const [difference, may, undo] = await Promise.all([
		!change.dir && (before ?? after) !== null && loadDiff(secrets => withDiff(change, secrets, signal)),
		permissions(change.api, key),
		undoButtons(change, filter, signal)
	]);
	put(
		box,
		el('h2', shown(key), ` was ${verb(change)}`),
		el(
			'p',
			change.object && [shown(toBytes(change.object)), ', '],
			time(change.time),
			`, ${duration(Math.max(1, (Date.now() - Date.parse(change.time)) / 1000))} ago. `,
			who ? ['By ', shown(toBytes(who)), '.'] : unknown,
			change.manager && [' Field manager: ', el('b', shown(toBytes(change.manager))), '.'],
			change.directory && [' The whole directory ', shown(toBytes(change.directory)), ' was deleted.']
		),
		difference,
		el(
			'p.actions',
			may.write && after !== null && action('Restore this value…', 0),
			may.write && before !== null && action(isDeletion(change) ? 'Restore the deleted value…' : 'Restore the previous value…', 1),
			undo,
			linkTo('keys', { api: change.api, key }, 'Show the key')
		)
	);
}

/** Writes the value after a change, or the one before it. Fails if the key changes after the comparison is shown. */
async function restore(key, change, isBefore) {
	const { api } = change;
	const content = el('div', el('p', el('code', shown(key))), el('p.note', 'Reading the earlier value…'));
	const note = content.lastChild;
	let value = null;
	let now;
	dialog('Restore an earlier value', content, 'Restore', async () => {
		if (value === null) return 'The earlier value has not been read.';
		if (!(await write(api, key, value, now))) return 'Not restored: the key has changed since you opened this window.';
		return go('keys', { api, key });
	});
	try {
		const [earlier = {}] = (await search('/history/at', { key, api, at: momentOf(change, isBefore) })).found;
		now = await read(api, key);
		const bytes = bytesOf(earlier, 'value');
		if (bytes === null) throw new Error('There is no earlier value.');

		const limit = earlier.lease ? 'lease' : (earlier.expiration || earlier.ttl) && 'TTL';
		const result = Number(now?.lease) || now?.expires ? 'The key keeps its current one.' : 'The restored key never expires.';
		content.append(await diff(api, key, now?.value ?? null, bytes));
		if (limit) content.append(el('p.problem', `This value had a ${limit}, as locks and leader keys do. ${result}`));
		note.textContent = now ? 'The current value (−) is replaced by the earlier one (+):' : 'The key is created again:';
		value = bytes;
	} catch (error) {
		note.textContent = error.message;
	}
}
