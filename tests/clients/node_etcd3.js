// Checks that a server with etcd's v3 API works with the npm package etcd3, whose gRPC client is written in JavaScript.
//
//     node node_etcd3.js http://127.0.0.1:2379 [GROUP...]
//
// Runs all checks, or those of the given groups, and prints one line for each. The first failure ends the script with
// exit code 1. Each check uses its own prefix, so the server may have other data. NODE_PATH must contain etcd3.
'use strict';

const assert = require('node:assert/strict');
const { once } = require('node:events');
const { Etcd3 } = require('etcd3');

// The time limit of each check, in milliseconds.
const LIMIT = 60_000;
// A TTL longer than any check, in seconds.
const LONG = 600;

const url = process.argv[2];
const numbers = (count) => Array.from({ length: count }, (_, number) => number);

const GROUPS = {};

GROUPS.values = {
  async a_value_is_put_and_got(client, at) {
    assert.equal(await client.get(at).string(), null);
    await client.put(at).value('one');
    assert.equal(await client.get(at).string(), 'one');
    await client.put(at).value(Buffer.from([0, 255]));
    assert.deepEqual(await client.get(at).buffer(), Buffer.from([0, 255]));
    assert.equal((await client.delete().key(at)).deleted, '1');
  },

  async many_calls_share_a_connection(client, at) {
    await Promise.all(numbers(500).map((number) => client.put(`${at}${number}`).value(String(number))));
    const found = await Promise.all(numbers(500).map((number) => client.get(`${at}${number}`).number()));
    assert.deepEqual(found, numbers(500));
  },
};

GROUPS.ranges = {
  async a_prefix_is_read_in_order(client, at) {
    for (const name of ['b', 'c', 'a']) await client.put(at + name).value(name);
    assert.deepEqual(await client.getAll().prefix(at).keys(), [`${at}a`, `${at}b`, `${at}c`]);
    assert.deepEqual(await client.getAll().prefix(at).sort('Create', 'Descend').keys(), [`${at}a`, `${at}c`, `${at}b`]);
    assert.equal(await client.getAll().prefix(at).count(), 3);
  },
};

GROUPS.transactions = {
  async one_branch_is_executed(client, at) {
    const first = () => client.if(at, 'Create', '==', 0).then(client.put(at).value('1')).else(client.get(at)).commit();
    assert.equal((await first()).succeeded, true);
    const again = await first();
    assert.equal(again.succeeded, false);
    assert.equal(again.responses[0].response_range.kvs[0].value.toString(), '1');
  },

  async concurrent_changes_are_all_made(client, at) {
    await client.put(at).value(0);
    const add = () => client.stm({ retries: 100 }).transact(async (stm) => {
      await stm.put(at).value(await stm.get(at).number() + 1);
    });
    await Promise.all(numbers(10).map(add));
    assert.equal(await client.get(at).number(), 10);
  },
};

GROUPS.leases = {
  async keys_are_deleted_with_their_lease(client, at) {
    const lease = client.lease(LONG);
    await lease.put(at).value('x');
    await lease.keepaliveOnce();
    assert.equal(await client.get(at).string(), 'x');
    await lease.revoke();
    assert.equal(await client.get(at).string(), null);
  },
};

GROUPS.watches = {
  async events_arrive_in_order(client, at) {
    const watcher = await client.watch().prefix(at).create();
    const seen = [];
    watcher.on('put', (kv) => seen.push(kv.value.toString()));
    const deleted = once(watcher, 'delete');
    for (const number of numbers(100)) await client.put(`${at}${number % 3}`).value(number);
    await client.delete().key(`${at}0`);
    assert.equal((await deleted)[0].key.toString(), `${at}0`);
    assert.deepEqual(seen, numbers(100).map(String));
    await watcher.cancel();
  },
};

GROUPS.locks = {
  async a_lock_has_one_holder_at_a_time(client, at) {
    let holders = 0;
    const work = async () => {
      holders += 1;
      assert.equal(holders, 1);
      await new Promise((resolve) => setTimeout(resolve, 20));
      holders -= 1;
    };
    const patiently = async () => {
      for (;;) {
        try {
          return await client.lock(at).ttl(30).do(work);
        } catch (error) {
          if (error.constructor.name !== 'EtcdLockFailedError') throw error;
          await new Promise((resolve) => setTimeout(resolve, 10));
        }
      }
    };
    await Promise.all(numbers(4).map(patiently));
  },
};

GROUPS.elections = {
  async a_leader_that_resigns_has_a_successor(client, at) {
    const election = client.election(at, 30);
    const first = election.campaign('one');
    await once(first, 'elected');
    assert.equal(await election.leader(), 'one');
    const second = client.election(at, 30).campaign('two');
    const elected = once(second, 'elected');
    await first.resign();
    await elected;
    assert.equal(await election.leader(), 'two');
    await second.resign();
  },
};

async function main() {
  const wanted = process.argv.length > 3 ? process.argv.slice(3) : Object.keys(GROUPS);
  for (const group of wanted) {
    for (const [name, check] of Object.entries(GROUPS[group])) {
      let timer;
      const late = new Promise((_, reject) => {
        timer = setTimeout(() => reject(new Error(`not done within ${LIMIT} ms`)), LIMIT);
      });
      const client = new Etcd3({ hosts: url });
      try {
        await Promise.race([check(client, `/node3/${group}/${name}/${Date.now()}/`), late]);
      } catch (error) {
        console.log(`FAIL ${group}/${name}`);
        console.error(error);
        process.exit(1);
      }
      client.close();
      clearTimeout(timer);
      console.log(`ok ${group}/${name}`);
    }
  }
  process.exit(0);
}

main();
