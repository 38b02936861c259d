//! `migrate` of the v2 API: copies the keys of one cluster to another, and keeps them equal while clients change them.
//!
//! The command compares the trees of both clusters instead of watching for changes, because watchers aren't notified of
//! renewed TTLs. So it doesn't matter where an earlier run has stopped. Without `--prune`, a node that only the target
//! has is an error, unless the source had it in the previous comparison.

use std::collections::{BTreeMap, HashSet};
use std::thread;
use std::time::{Duration, Instant};

use ringd_client::{BadEndpoint, Client, ClientError, Condition, Endpoint, GetOptions, Node, Response};

use super::import::{CLIENTS_DEFAULT, ImportedNode, make_directory, write_nodes};
use super::keys::KEY_NOT_FOUND;
use crate::command::Invocation;
use crate::output::{self, V2Exit, V2Result};

/// Time limit for reading all keys of a cluster, unless `--total-timeout` is given.
const READ_TIMEOUT: Duration = Duration::from_secs(60);
/// Without `--once`, the pause between two comparisons takes at least this time, and [`PAUSE_FACTOR`] times as long as
/// the last comparison with its writes.
const PAUSE_MIN: Duration = Duration::from_secs(1);
const PAUSE_FACTOR: u32 = 5;
/// TTLs that differ by at most this many seconds are equal. Servers round to seconds, and the copy is written later
/// than the original was read.
const TTL_DIFFERENCE_MAX: i64 = 3;

/// The value and the TTL of a node.
#[derive(Clone, Debug, PartialEq, Eq)]
struct NodeContent {
    /// `None` for a directory.
    value: Option<String>,
    /// The remaining seconds. `None` if the node doesn't expire.
    ttl: Option<i64>,
}

type NodeTree = BTreeMap<String, NodeContent>;

impl NodeContent {
    fn equals(&self, other: &NodeContent) -> bool {
        let has_equal_ttl = match (self.ttl, other.ttl) {
            (Some(one), Some(other)) => one.abs_diff(other) <= TTL_DIFFERENCE_MAX.unsigned_abs(),
            (one, other) => one == other,
        };
        self.value == other.value && has_equal_ttl
    }
}

fn add_to_tree(node: &Node, tree: &mut NodeTree) {
    if !node.key.is_empty() {
        let value = (!node.dir).then(|| node.value.clone());
        tree.insert(node.key.clone(), NodeContent { value, ttl: Some(node.ttl).filter(|ttl| *ttl != 0) });
    }
    node.nodes.iter().for_each(|child| add_to_tree(child, tree));
}

/// The changes that make the target equal to the source.
#[derive(Debug, Default, PartialEq, Eq)]
struct Difference {
    /// Directories and files that are missing in the target or have other contents.
    directories: Vec<ImportedNode>,
    files: Vec<ImportedNode>,
    /// The topmost nodes of the target that the source lacks, or has as the other kind (file or directory), and whether
    /// each is a directory.
    surplus: Vec<(String, bool)>,
}

impl Difference {
    fn between(source: &NodeTree, target: &NodeTree) -> Difference {
        let mut difference = Difference::default();
        let is_dir = |content: &NodeContent| content.value.is_none();
        let mut gone = HashSet::new();
        for (key, content) in target {
            let is_wanted = source.get(key).is_some_and(|wanted| is_dir(wanted) == is_dir(content));
            let goes_with_parent = || key.match_indices('/').any(|(end, _)| gone.contains(&key[..end]));
            if !is_wanted && !goes_with_parent() {
                gone.insert(key.as_str());
                difference.surplus.push((key.clone(), is_dir(content)));
            }
        }
        for (key, content) in source {
            if target.get(key).is_some_and(|found| found.equals(content)) {
                continue;
            }
            let value = content.value.as_ref().map(|value| value.clone().into_bytes());
            let item = ImportedNode { key: key.clone().into_bytes(), value, ttl: content.ttl };
            if is_dir(content) { difference.directories.push(item) } else { difference.files.push(item) }
        }
        difference
    }

    fn writes(&self) -> usize {
        self.directories.len() + self.files.len()
    }

    /// Whether all surplus nodes were in `earlier`, an earlier tree of the source. If so, clients have deleted them from the
    /// source.
    fn was_in(&self, earlier: &NodeTree) -> bool {
        self.surplus.iter().all(|(key, _)| earlier.contains_key(key))
    }
}

struct MigratedCluster {
    client: Client,
    /// Hidden nodes to copy. Servers omit them when their parent is read.
    hidden: Vec<String>,
}

impl MigratedCluster {
    /// The visible nodes and those in `hidden`, and the index of the cluster at the last successful read.
    fn read(&mut self) -> Result<(NodeTree, u64), V2Exit> {
        let (mut tree, mut index) = (NodeTree::new(), 0);
        let options = GetOptions { recursive: true, sorted: false, quorum: true };
        for key in std::iter::once("/").chain(self.hidden.iter().map(String::as_str)) {
            match self.client.get(key, options) {
                Ok(Response { node, index: now, .. }) => {
                    index = now;
                    if let Some(node) = &node {
                        add_to_tree(node, &mut tree);
                    }
                }
                Err(ClientError::Api(error)) if error.error_code == KEY_NOT_FOUND => {}
                Err(error) => return Err(output::call_error(&error, V2Exit::Server)),
            }
        }
        Ok((tree, index))
    }

    /// Applies the difference to this cluster.
    fn apply(&mut self, difference: &Difference) -> V2Result {
        for (key, is_dir) in &difference.surplus {
            match self.client.delete(key, &Condition::default(), *is_dir, *is_dir) {
                // The node has expired in the meantime.
                Err(ClientError::Api(error)) if error.error_code == KEY_NOT_FOUND => {}
                result => drop(result.map_err(|error| output::call_error(&error, V2Exit::Server))?),
            }
        }
        difference.directories.iter().try_for_each(|item| make_directory(&mut self.client, item, true))?;
        if !difference.files.is_empty() {
            write_nodes((0..CLIENTS_DEFAULT).map(|_| self.client.sibling()).collect(), &difference.files)?;
        }
        Ok(())
    }
}

pub fn run(call: &Invocation) -> V2Result {
    let [name] = call.args.as_slice() else {
        return Err(output::usage_error("the endpoint of the new cluster is required"));
    };
    let endpoint: Endpoint = name.parse().map_err(|error: BadEndpoint| output::plain_error(&error))?;

    let mut old = call.client()?;
    let mut new = call.client_at(&old, endpoint)?;
    if !call.globals.has("total-timeout") {
        [&mut old, &mut new].into_iter().for_each(|client| client.set_total_timeout(Some(READ_TIMEOUT)));
    }

    let cluster = |client| MigratedCluster { client, hidden: call.flags.list("hidden").to_vec() };
    let (old, new) = (cluster(old.sibling()), cluster(new));
    let (mut source, mut target) = if call.flags.is_set("reverse") { (new, old) } else { (old, new) };

    let mut earlier: Option<NodeTree> = None;
    loop {
        let begun = Instant::now();
        let (wanted, index) = source.read()?;
        let difference = Difference::between(&wanted, &target.read()?.0);

        if call.flags.is_set("dry-run") {
            print_preview(&difference, &wanted, &source.hidden);
            return Ok(());
        }
        let were_in_source = earlier.as_ref().is_some_and(|earlier| difference.was_in(earlier));
        if !difference.surplus.is_empty() && !were_in_source && !call.flags.is_set("prune") {
            return Err(output::plain_error(&format!(
                "{} nodes only exist in the target cluster: {}. If no other client writes to that cluster, --prune deletes \
                 them",
                difference.surplus.len(),
                output::list_names(difference.surplus.iter().map(|(key, _)| key))
            )));
        }

        if difference == Difference::default() {
            output::println(&format!("equal at index {index}, {} nodes", wanted.len()));
            if call.flags.is_set("once") {
                return Ok(());
            }
        } else {
            let (writes, removals) = (difference.writes(), difference.surplus.len());
            output::println(&format!("at index {index}, {writes} nodes behind, {removals} to remove"));
            target.apply(&difference)?;
        }
        earlier = Some(wanted);

        if !call.flags.is_set("once") {
            thread::sleep(PAUSE_MIN.max(begun.elapsed() * PAUSE_FACTOR));
        }
    }
}

/// Prints what a run would change, and what it wouldn't copy.
fn print_preview(difference: &Difference, wanted: &NodeTree, hidden: &[String]) {
    output::print(&format!(
        "The source has {} nodes. {} would be written to the target. {} nodes only exist in the target.\n\nNot copied:\n",
        wanted.len(),
        difference.writes(),
        difference.surplus.len()
    ));
    let hidden = match hidden {
        [] => String::new(),
        named => format!(" except {}", named.join(", ")),
    };
    output::print(&format!(
        "- hidden nodes{hidden}: servers don't list them. --hidden copies one, and `import --data-dir` can copy all\n\
         - users and roles: servers don't return passwords. Create them with `user add` and `role add`\n\
         - indexes: each cluster has its own. Clients must read a key again before a write with its index as a condition\n\
         - the keys of API 3: copy them with ETCDCTL_API=3 ringctl migrate\n"
    ));
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tree(nodes: &[(&str, Option<&str>, Option<i64>)]) -> NodeTree {
        let content = |(_, value, ttl): &(&str, Option<&str>, Option<i64>)| NodeContent {
            value: value.map(str::to_owned),
            ttl: *ttl,
        };
        nodes.iter().map(|node| (node.0.to_owned(), content(node))).collect()
    }

    #[test]
    fn only_differences_are_written() {
        let source = tree(&[
            ("/a", Some("1"), None),
            ("/d", None, None),
            ("/d/new", Some(""), Some(9)),
            ("/e", None, Some(50)),
            ("/t", Some("1"), Some(100)),
            ("/was-dir", Some("1"), None),
        ]);
        let target = tree(&[
            ("/a", Some("1"), None),
            ("/e", None, Some(99)),
            ("/t", Some("1"), Some(98)),
            ("/was-dir", None, None),
            ("/was-dir/x", Some("1"), None),
            ("/z", None, None),
            ("/z/1", Some("1"), None),
            ("/z-1", Some("1"), None),
        ]);
        let difference = Difference::between(&source, &target);
        let names = |items: &[ImportedNode]| -> Vec<String> {
            items.iter().map(|item| String::from_utf8_lossy(&item.key).into_owned()).collect()
        };
        assert_eq!(names(&difference.directories), ["/d", "/e"]);
        assert_eq!(names(&difference.files), ["/d/new", "/was-dir"]);
        let surplus = [("/was-dir", true), ("/z", true), ("/z-1", false)];
        assert_eq!(difference.surplus, surplus.map(|(key, is_dir)| (key.to_owned(), is_dir)));
        assert!(!difference.was_in(&source) && difference.was_in(&target));
        assert_eq!(Difference::between(&source, &source), Difference::default());
    }
}
