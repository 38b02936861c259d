// Reads the metrics of all members every few seconds, and keeps those of the last ten minutes. The server keeps no
// history, so charts begin when the page is opened.

import { listMembers, request, setup } from './api.js';
import { ago, pause, plural } from './dom.js';

const EVERY = 5000;
const KEPT = 10 * 60 * 1000;

/** Members by ID: `name`, `url`, `isLearner`, `isConnected`, `runsEtcd`, and `samples` with a `time` and metrics by name. */
export const members = new Map();
export const state = { own: null, problem: 'Connecting to this member…', listeners: new Set() };

/** Parses the text of `/metrics`. Metrics with labels are lists of labels and values. */
function parse(text) {
	const metrics = {};
	for (const line of text.split('\n')) {
		const [, name, labels, value] = /^(\w+)(?:\{(.*)\})? (\S+)/.exec(line) ?? [];
		if (!name) continue;
		if (labels === undefined) metrics[name] = Number(value);
		else (metrics[name] ??= []).push([labels, Number(value.replace('Inf', 'Infinity'))]);
	}
	return metrics;
}

/** The values of the only label of a metric. */
const labelValues = entries => (entries ?? []).map(([labels]) => labels.split('"')[1]);

/** The calls of the v3 API that are about keys, as `ringctl top` counts them. */
const KEY_CALLS = /"(etcdserverpb\.(KV|Lease|Watch)|v3lockpb\.Lock|v3electionpb\.Election)"/;

const total = (entries, wanted = /./) =>
	(entries ?? []).reduce((sum, [labels, value]) => sum + (wanted.test(labels) ? value : 0), 0);

const requests = metrics =>
	total(metrics.etcd_http_received_total) + total(metrics.grpc_server_msg_received_total, KEY_CALLS);

/** The change of a counter per second between two samples. */
export const rate = (value, [before, now]) =>
	Math.max(0, (value(now.metrics) - value(before.metrics)) / ((now.time - before.time) / 1000));

export const requestRate = pair => rate(requests, pair);

/** A quantile of the times that a histogram has counted between two samples, or null if there are none. */
export function quantile(name, part, [before, now]) {
	const buckets = metrics => metrics[`${name}_bucket`] ?? [];
	const old = new Map(buckets(before.metrics));
	const counts = buckets(now.metrics).map(([labels, value]) => [
		Number(/le="([^"]*)"/.exec(labels)[1].replace('+Inf', 'Infinity')),
		value - (old.get(labels) ?? 0)
	]);
	const wanted = (counts.at(-1)?.[1] ?? 0) * part;
	const index = wanted > 0 ? counts.findIndex(([, value]) => value >= wanted) : -1;
	if (index < 0) return null;
	const [low, below] = counts[index - 1] ?? [0, 0];
	const [high, upTo] = counts[index];
	return high === Infinity ? low : low + ((high - low) * (wanted - below)) / (upTo - below);
}

/** The last two samples of a member, if there are two. */
export const latest = member => (member.samples.length > 1 ? member.samples.slice(-2) : null);

async function sample(member) {
	try {
		const response = await request(`/ui/metrics?member=${member.id}`);
		// Status 204: the member doesn't respond.
		member.isConnected = response.status !== 204;
		if (!member.isConnected) return;
		const metrics = parse(await response.text());
		const now = Date.now();
		member.samples = [...member.samples.filter(({ time }) => time > now - KEPT), { time: now, metrics }];
	} catch {
		member.isConnected = false;
	}
}

async function refresh() {
	if (!state.own) {
		// Behind a load balancer, each request can reach another member. The first one remains "this member".
		const own = parse(await (await request('/metrics')).text());
		state.own = /server_id="(\w+)"/.exec(own.etcd_server_id?.[0]?.[0])?.[1];
		if (!state.own) throw new Error('This address belongs to a proxy: open the console of a member to see its state.');
	}
	const list = await listMembers();
	const learners = await (await request('/ui/learners')).json();
	list.sort((one, other) => one.name.localeCompare(other.name));
	for (const id of members.keys()) if (!list.some(member => member.id === id)) members.delete(id);
	for (const { id, name, clientURLs } of list) {
		if (!members.has(id)) members.set(id, { samples: [] });
		Object.assign(members.get(id), { id, name: name || id, url: clientURLs[0], isLearner: learners.includes(id) });
	}
	await Promise.all([...members.values()].map(sample));
	// etcd has no metrics on its peer URLs.
	const withEtcd = labelValues(last(members.get(state.own)).ringd_replacement_etcd_members);
	for (const member of members.values()) member.runsEtcd = !member.isConnected && withEtcd.includes(member.id);
}

export const last = member => member?.samples.at(-1)?.metrics ?? {};

/** The prefixes that have a quota on a member, with their `used` bytes and their `quota`. */
export function limitedPrefixes(member) {
	const used = new Map(last(member).ringd_prefix_used_bytes);
	return (last(member).ringd_prefix_quota_bytes ?? []).map(([labels, quota]) => ({
		prefix: labels.slice('prefix="'.length, -1).replace(/\\(.)/g, '$1'),
		used: used.get(labels),
		quota
	}));
}

/** Whether a member has no vote. New members of the v2 API are learners until they have caught up. */
const isLearner = member => member.isLearner || last(member).etcd_server_is_learner;

/** The role of a member in the cluster. */
export function role(member) {
	const metrics = last(member);
	if (member.runsEtcd) return 'etcd';
	if (!member.isConnected) return 'unreachable';
	if (metrics.etcd_server_is_leader) return 'leader';
	if (isLearner(member)) return 'learner';
	return metrics.etcd_server_has_leader ? 'follower' : 'no leader';
}

const isRunning = member => member.isConnected || member.runsEtcd;

/** The stage of the replacement of etcd, if the cluster comes from etcd. */
const stage = member => labelValues(last(member).ringd_replacement_stage)[0];

/** The checks that fail in each trial. */
const EXPECTED = ['etcd', 'voters'];

/** Why a member is slow, if it is. The reports of all connected members count, because a slow one may not answer. */
function slowCause({ id }, connected) {
	const reports = connected.flatMap(member => last(member).ringd_member_slow ?? []);
	return ['disk', 'link', 'processor'].find(cause => total(reports, new RegExp(`^cause="${cause}",member="${id}",`)));
}

/** The problems of the cluster, each with the way to solve it, and a sentence about its state, as in `ringctl top`. */
export function summary() {
	const all = [...members.values()];
	const connected = all.filter(member => member.isConnected);
	const highest = name => Math.max(0, ...connected.map(member => last(member)[name] ?? 0));
	const voters = all.filter(member => !isLearner(member));
	const quorum = Math.floor(voters.length / 2) + 1;
	const spare = voters.filter(isRunning).length - quorum;
	const problems = all
		.filter(member => !isRunning(member))
		.map(({ name }) => `Member ${name} does not answer: start it again, or see its log.`);
	if (!highest('etcd_server_has_leader')) {
		problems.push(
			`There is no leader, so writes fail: at least ${quorum} of ${voters.length} members must be reachable.`
		);
	}
	for (const member of all) {
		const cause = slowCause(member, connected);
		const faults = cause ? [`is slow because of its ${cause}`] : [];
		if (member.isConnected && last(member).ringd_unavailable) faults.push('moves its clients');
		if (faults.length) problems.push(`Member ${member.name} ${faults.join(', and ')}: see slow-members.md in the manual.`);
	}
	for (const member of connected) {
		if (last(member).ringd_disk_full) problems.push(`The disk of ${member.name} is full: free some space.`);
		if (stage(member) === 'differs') problems.push(`The data of ${member.name} differs from etcd's: start etcd again there.`);
		const known = stage(member) === 'differs' ? [...EXPECTED, 'hash'] : EXPECTED;
		const failed = labelValues(last(member).ringd_replacement_failed_checks).filter(name => !known.includes(name));
		if (failed.length) problems.push(`${member.name} can't take over (${failed.join(', ')}): run ringctl takeover --dry-run.`);
	}
	if (highest('ringd_memory_full')) {
		problems.push(
			'The memory is full, so writes that add data fail: delete keys and compact, or give the members more memory.'
		);
	} else if (highest('ringd_alarm_nospace')) {
		problems.push('The quota is used up, so writes fail: delete keys and compact, or raise --quota-backend-bytes.');
	}
	const crowded = connected.flatMap(limitedPrefixes).filter(({ used, quota }) => used > 0.8 * quota);
	for (const prefix of new Set(crowded.map(({ prefix }) => prefix))) {
		problems.push(`${prefix} uses more than 80 % of its quota: delete keys there, or raise --ringd-quota-prefix.`);
	}
	if (setup.locked.length === 1 && setup.served.length === 2) {
		const remedy = setup.locked[0] === 2 ? 'v3 API is open: enable auth there, too' : 'v2 API is open: set --enable-v2=false';
		problems.push(`Only the v${setup.locked[0]} API has auth, so the ${remedy}.`);
	}
	const facts = [`${plural(all.length, 'member')}, tolerates ${spare > 0 ? plural(spare, 'failure') : 'no failure'}`];
	const own = members.get(state.own);
	if (stage(own)) {
		const wayBack = last(own).ringd_replacement_way_back_open ? 'open' : 'closed';
		facts.push(`${stage(own) === 'taken-over' ? 'taken over from etcd' : 'trial beside etcd'}, the way back is ${wayBack}`);
		const equalAt = last(own).ringd_replacement_equal_timestamp_seconds;
		if (stage(own) === 'trial') facts.push(equalAt ? `equal to etcd ${ago(equalAt * 1000)}` : 'not yet confirmed by etcd');
	}
	const quota = highest('etcd_server_quota_backend_bytes');
	if (quota) {
		const used = (100 * highest('etcd_mvcc_db_total_size_in_bytes')) / quota;
		facts.push(`${used > 0 && used < 1 ? 'less than 1' : Math.round(used)} % of the quota used`);
	}
	return { problems, text: `${facts.join('; ')}.` };
}

/** Refreshes the metrics until the page is closed, but not while it is hidden. */
export async function watch() {
	for (;;) {
		if (!document.hidden) {
			state.problem = await refresh().then(
				() => null,
				error => error.message
			);
			for (const listener of state.listeners) listener();
		}
		// The first rates are known after a second.
		await pause(members.get(state.own)?.samples.length > 1 ? EVERY : 1000);
	}
}
