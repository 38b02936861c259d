// The changes of keys, from the write-ahead log: one line for each change of intent, the newest first.

import { alternatives } from './access.js';
import { nameOf, namespaceDeletions, rangeOf, singleChanges, undoButtons } from './accident.js';
import { lockedApis, permissions, read } from './api.js';
import { loadDiff } from './diff.js';
import { ago, button, el, field, go, link, linkTo, plain, plural, put, shortened, shown, time, toBytes, utc } from './dom.js';
import { bytesOf, search } from './history.js';
import { folder, parentOf } from './keys.js';
import { namespacesOf, restoreCommand, rootsAround } from './kubernetes.js';
import { openRestore } from './restore.js';

const LIMIT = 200;
/** If a log entry changes more keys, they share a line. */
const KEYS_MAX = 5;

const isDeletion = ({ accident, intent }) => Boolean(accident) || /^(deleted|expired|removed)$/.test(intent);

const idOf = change => `${change.api}.${change.index ?? change.revision}.${bytesOf(change, 'key')}`;

/** A search in both APIs omits the one in which the user may not read the keys. Returns this API, if any. */
async function omittedApi({ api, key, prefix, namespace }) {
	for (const one of api || namespace ? [] : await lockedApis()) {
		if (!(await permissions(one, key, prefix)).history) return one;
	}
	return null;
}

export async function timeline(main, parameters, signal) {
	const note = el('p.note', { role: 'status' }, 'Searching the history…');
	const picker = namespacePicker(parameters, signal);
	main.append(el('h1', 'Timeline'), filters(parameters, picker.label), note);

	const { change: selected, all, single, ...rest } = parameters;
	const query = { limit: LIMIT, ...rest, prefix: Boolean(rest.prefix || !rest.key), feed: all ? 'all' : true };
	query.fold = !all && !single && !rest.user;
	// The removal of an object with finalizers is routine, because its deletion has begun earlier.
	if (rest.deleted && !all) Object.assign(query, { deleted: null, 'deletion-starts': true });
	let changes, end, omitted;
	try {
		[{ found: changes, end }, omitted] = await Promise.all([search('/history', query, signal), omittedApi(query)]);
	} catch (error) {
		put(note, error.message, error.isAboutLogin && ['. ', await ownPrefixes()]);
		return;
	}
	// A key such as that of a Pod has only routine changes.
	if (!changes.length && !all && !query.prefix && !omitted && !signal.aborted) {
		location.replace(link('timeline', { ...parameters, all: 1 }));
		return;
	}
	const undos = await undoButtons(changes, rest);
	put(
		note,
		omitted && (rest.key || omitted === 2 ? `You have no permission to read this history in the v${omitted} API. ` : await ownPrefixes()),
		changes.length ? `${plural(changes.length, 'change')}. ` : !omitted && 'No changes were found. ',
		end.begin?.time && ['The history reaches back to ', time(end.begin.time), '. '],
		end.gaps?.length > 0 && 'Another member may know more changes, because this one was behind for some time. ',
		end.next && linkTo('timeline', { ...rest, all, single, continue: end.next }, 'Show older changes')
	);
	if (signal.aborted) return;

	picker.offer(changes.map(change => change.namespace));

	let details;
	const buttons = new Map();
	const select = async change => {
		history.replaceState(null, '', link('timeline', { ...rest, all, single, change: idOf(change) }));
		for (const [other, line] of buttons) line.ariaExpanded = other === change;

		// Each selection has its own element, so that a late response can't replace a newer one.
		const box = el('section.details.change', el('p.note', 'Loading…'));
		details?.remove();
		details = box;
		buttons.get(change).parentNode.after(box);
		buttons.get(change).closest('details')?.setAttribute('open', '');
		await showChange(box, change, end.hidden, rest, undos.has(change), signal);
		box.scrollIntoView({ block: 'nearest' });
	};
	const lineOf = change => {
		buttons.set(change, button(words(change), () => select(change), { class: 'line', 'aria-expanded': 'false' }));
		return el('div.row', buttons.get(change), undos.get(change));
	};
	main.append(el(undos.size ? 'div.feed.undoable' : 'div.feed', feed(changes, lineOf)));
	const wanted = changes.find(change => idOf(change) === selected);
	if (wanted) await select(wanted);
}

const ownPrefixes = () => alternatives(3, key => link('timeline', { api: 3, key, prefix: 1 }));

/** A field that suggests the existing namespaces, and those given to `offer`, which may be deleted. */
function namespacePicker({ key = '', namespace = '' }, signal) {
	const [names, options] = [new Set(), el('datalist', { id: 'namespaces' })];
	const offer = more => {
		for (const name of more) if (name) names.add(name);
		put(options, [...names].sort().map(value => el('option', { value })));
	};
	const offerExisting = async () => {
		for (const root of await rootsAround(key, signal)) offer((await namespacesOf(root, signal)).map(plain));
	};
	const input = el('input', { name: 'namespace', placeholder: 'all', value: plain(namespace), list: options.id, autocomplete: 'off' });
	// The search for roots may read all keys, so it waits until it is needed. If it fails, the user can still type a name.
	input.addEventListener('focus', () => offerExisting().catch(() => {}), { once: true });
	return { label: el('label', 'Kubernetes namespace', input, options), offer };
}

function filters(parameters, namespace) {
	const text = (name, label, placeholder) => field(label, { name, placeholder, value: plain(parameters[name] ?? '') });
	const flag = (name, label) => el('label.flag', el('input', { type: 'checkbox', name, value: 1, checked: parameters[name] }), label);
	const more = el(
		'div.filters',
		text('exclude', 'Without prefixes', 'e.g. /registry/leases/'),
		text('from', 'From (UTC)', '2h or 17:48'),
		text('to', 'To (UTC)', 'now'),
		text('user', 'User', 'all'),
		flag('deleted', ' only deletions'),
		flag('single', ' each deletion on its own line'),
		flag('all', ' also status updates, leases and events')
	);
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
		namespace,
		el('button', 'Show'),
		el('details', { open: [...more.querySelectorAll('input')].some(({ name }) => parameters[name]) }, el('summary', 'More filters'), more)
	);
}

/** The lines below the heading of each day. */
function feed(changes, lineOf) {
	const entry = all => {
		if (all.length <= KEYS_MAX || all.some(change => change.accident)) return all.map(lineOf);
		const intent = `and ${plural(all.length - 1, 'other key')} ${all.every(isDeletion) ? 'deleted' : 'changed'}`;
		return el('details', el('summary.line', words({ ...all[0], intent })), all.map(lineOf));
	};
	const days = Map.groupBy(changes, change => change.time?.slice(0, 10));
	return [...days].map(([day, all]) => [
		day && el('h3', `${day} (UTC)`),
		[...Map.groupBy(all, ({ raft }) => raft).values()].flatMap(entry)
	]);
}

/** The time, the object, its author, and what has changed. The user of all objects is the kube-apiserver. */
const words = change => [
	el('time', { title: change.time && utc(change.time) }, change.time?.slice(11, 19)),
	el('b', { title: plain(bytesOf(change, 'key')) }, shortened(nameOf(change))),
	el('small', shown(toBytes((change.object && !change.restored ? change.manager : change.user) ?? ''))),
	el(isDeletion(change) ? 'span.gone' : 'span', shown(toBytes(change.intent)), change.accident && [' ', el('small', rangeOf(change))])
];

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

/** What the user may bring back to its state before a change: the key, its prefix, and its namespace. */
async function scopesOf(change, filter) {
	const [{ api }, key, at] = [change, bytesOf(change, 'key'), momentOf(change, 1)];
	const directory = bytesOf(change, 'directory') ?? (change.dir ? key : parentOf(key));
	const prefix = folder(api, (filter.prefix && filter.key) || directory);
	const [root, namespace] = ['root', 'namespace'].map(name => bytesOf(change, name));
	const may = async (name, isPrefix) => Object.values(await permissions(api, name, isPrefix)).every(Boolean);

	const scopes = {};
	if (!change.dir && change.prevValueBytes !== undefined && (await may(key))) scopes.Key = { name: key, at };
	if (prefix && (await may(prefix, true))) scopes.Prefix = { name: prefix, at };
	// Before a later step of a namespace's deletion, a part of it was already gone.
	if (namespace && !isDeletion(change) && (await may(root, true))) scopes.Namespace = { name: namespace, at, root };
	return scopes;
}

async function showChange(box, change, isHidden, filter, hasUndo, signal) {
	const [{ api }, key] = [change, bytesOf(change, 'key')];
	const [hasOld, hasNew] = [change.prevValueBytes, change.valueBytes].map(bytes => bytes !== undefined);
	const who = Object.entries({ user: change.user, address: change.client, program: change.program })
		.filter(([, text]) => text)
		.map(pair => pair.join(' '))
		.join(', ');
	const unknown = isHidden ? 'Log in as root to see who made this change.' : 'It is not known who made this change.';
	const isValue = hasNew && !isDeletion(change);
	const [difference, isLive, may, scopes] = await Promise.all([
		(hasOld || hasNew) && loadDiff(secrets => withDiff(change, secrets, signal)),
		isValue && change.root && read(api, key, signal, true).catch(() => true),
		permissions(api, key),
		hasOld || isDeletion(change) ? scopesOf(change, filter) : {}
	]);
	const restore = () => openRestore(api, scopes, isDeletion(change));
	const goBack = () => openRestore(api, { Key: { name: key, at: momentOf(change, 0) } });
	put(
		box,
		el('h2', shown(key), ` was ${isDeletion(change) ? 'deleted' : 'written'}`),
		el(
			'p',
			`${api === 3 ? '' : 'Index '}${momentOf(change, 0)}`,
			change.time && [', ', time(change.time), ` (${ago(change.time)})`],
			'. ',
			who ? ['By ', shown(toBytes(who)), '.'] : unknown,
			change.manager && [' Field manager: ', el('b', shown(toBytes(change.manager))), '.'],
			change.directory && [' The whole directory ', shown(toBytes(change.directory)), ' was deleted.']
		),
		difference,
		isLive && change.object && el('p', 'To go back to this value: ', el('code.command', shown(restoreCommand(key, change.object, `--at ${momentOf(change, 0)}`, 'apply')))),
		el(
			'p.actions',
			change.accident?.count > 1 ? singleChanges(change, filter) : isDeletion(change) && namespaceDeletions(change),
			Object.keys(scopes).length > 0 && button(hasUndo ? 'Restore an earlier state…' : 'Undo…', restore, { class: !hasUndo && 'main' }),
			may.write && isValue && !isLive && button('Go back to this value…', goBack),
			linkTo('keys', { api, key }, 'Show the key')
		)
	);
}
