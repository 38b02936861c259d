// The changes of keys, from the write-ahead log: one row for each key, and a mark for each change.

import { lines, read, request, write } from './api.js';
import { diff } from './diff.js';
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
	shown,
	size,
	time,
	toBytes,
	toQuery,
	toUrl
} from './dom.js';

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

export async function timeline(main, parameters, signal) {
	const note = el('p.note', { role: 'status' }, 'Searching the log…');
	const [result, details] = [el('div'), el('section.details')];
	main.append(el('h1', 'Timeline'), filters(parameters), note, result, details);
	const { key = '', api, prefix, change: selected, ...rest } = parameters;
	const query = toQuery({ api, prefix: prefix || !key, limit: LIMIT, ...rest });
	const changes = [];
	let end = {};
	try {
		const response = await request(`/history?key=${toUrl(key)}&${query}`, {
			api: Number(api) || [2, 3],
			signal,
			isStream: true
		});
		for await (const line of lines(response)) {
			if (line.error) throw new Error(line.error);
			if (line.end) end = line;
			else note.textContent = `Searching the log… ${changes.push(line)} changes found`;
		}
	} catch (error) {
		if (!signal.aborted) note.textContent = error.message;
		return;
	}
	const select = change => {
		history.replaceState(null, '', link('timeline', { ...parameters, change: idOf(change) }));
		showChange(details, change, end.hidden);
	};
	put(
		note,
		changes.length ? `${plural(changes.length, 'change')}. ` : 'No changes were found. ',
		end.begin?.time && ['The log begins at ', time(end.begin.time), '. '],
		end.gaps?.length && 'Another member may know more changes, because this one was behind for some time. ',
		end.next && linkTo('timeline', { ...parameters, continue: end.next }, 'Show older changes')
	);
	if (!changes.length) return;
	result.append(...chart(changes, select));
	const wanted = changes.find(change => idOf(change) === selected);
	if (wanted) select(wanted);
	else details.append(el('p.note', 'Select a mark to see what has changed, and to restore an earlier value.'));
}

function filters(parameters) {
	const text = (name, label, placeholder) => field(label, { name, placeholder, value: plain(parameters[name] ?? '') });
	return el(
		'form.filters',
		{
			submit(event) {
				const values = [...new FormData(event.target)].map(([name, value]) => [name, toBytes(value.trim())]);
				go('timeline', { api: parameters.api, ...Object.fromEntries(values) });
			}
		},
		text('key', 'Key', 'all keys'),
		el(
			'label',
			el('input', { type: 'checkbox', name: 'prefix', value: 1, checked: parameters.prefix }),
			' and all below it'
		),
		text('from', 'From', '2h, or a time in UTC'),
		text('to', 'To', 'now'),
		text('user', 'User', 'all'),
		el('button', 'Show')
	);
}

/** The rows, with the key that was changed last on top, and a legend. */
function chart(changes, select) {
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
				shown(key)
			),
			el('div.track', marks.map(mark => markOf(mark, color(mark.changes[0]), select)).reverse())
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
function markOf({ at, changes, next }, color, select) {
	const [newest] = changes;
	const mark = button(
		changes.length > 1 ? changes.length : '',
		() => {
			document.querySelector('.mark[aria-pressed=true]')?.removeAttribute('aria-pressed');
			mark.setAttribute('aria-pressed', true);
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
	return [!isDeletion(newest) && el('i.alive', { style: `left:${at * 100}%;width:${(next - at) * 100}%` }), mark];
}

const verb = ({ action }) =>
	/delete/i.test(action)
		? 'deleted'
		: ({ create: 'created', expire: 'expired', refresh: 'renewed' }[action] ?? 'written');

const describe = change =>
	`${verb(change)} ${new Date(change.time).toLocaleString('sv')}${change.user ? ` by ${change.user}` : ''}`;

function showChange(box, change, isHidden) {
	const [key, before, after] = ['key', 'prevValue', 'value'].map(field => bytesOf(change, field));
	const who = Object.entries({ user: change.user, address: change.client, program: change.program })
		.filter(([, text]) => text)
		.map(pair => pair.join(' '))
		.join(', ');
	const unknown = isHidden ? 'Log in as root to see who made this change.' : 'It is not known who made this change.';
	const bytes = Math.max(change.valueBytes ?? 0, change.prevValueBytes ?? 0);
	const action = (label, isBefore) => button(label, () => restore(key, change, isBefore));
	put(
		box,
		el('h2', shown(key), ` was ${verb(change)}`),
		el(
			'p',
			time(change.time),
			`, ${duration(Math.max(1, (Date.now() - Date.parse(change.time)) / 1000))} ago. `,
			who ? ['By ', shown(toBytes(who)), '.'] : unknown,
			change.directory && [' The whole directory ', shown(toBytes(change.directory)), ' was deleted.']
		),
		!change.dir && diff(before, after),
		bytes > 256 && el('p.note', `This shows the first 256 bytes of ${size(bytes)}.`),
		el(
			'p.actions',
			after !== null && action('Restore this value…', 0),
			before !== null && action(isDeletion(change) ? 'Restore the deleted value…' : 'Restore the previous value…', 1),
			linkTo('keys', { api: change.api, key }, 'Show the key')
		)
	);
}

/** Writes the value after a change, or the one before it. Fails if the key changes after the comparison is shown. */
async function restore(key, { api, index, revision }, isBefore) {
	const content = el('div', el('p', el('code', shown(key))), el('p.note', 'Reading the earlier value…'));
	const note = content.lastChild;
	let value = null;
	let now;
	dialog('Restore an earlier value', content, 'Restore', async () => {
		if (value === null) return 'There is no earlier value.';
		if (!(await write(api, key, value, now))) return 'Not restored: the key has changed since you opened this window.';
		return go('keys', { api, key });
	});
	try {
		const at = api === 3 ? `rev:${revision - isBefore}` : index - isBefore;
		const response = await request(`/history/at?key=${toUrl(key)}&api=${api}&at=${at}`, { api, isStream: true });
		for await (const line of lines(response)) {
			if (line.error) throw new Error(line.error);
			if (!line.end) value = bytesOf(line, 'value');
		}
		now = await read(api, key);
		note.textContent = now ? 'The current value (−) is replaced by the earlier one (+):' : 'The key is created again:';
		if (value !== null) content.append(diff(now?.value ?? null, value));
	} catch (error) {
		note.textContent = error.message;
	}
}
