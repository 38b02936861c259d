//! Reads the metrics of all members from `/metrics` and `/debug/vars`. The members are queried at the same time, so
//! that the timeouts of several unreachable members don't add up. Missing and invalid numbers are unknown.

use std::collections::BTreeMap;
use std::thread;
use std::time::Instant;

use ringd_client::{Client, ClientError, Endpoint, Member};

/// Maximum length of a displayed key prefix.
const PREFIX_CHARS_MAX: usize = 64;

/// The metrics of all members at one time.
#[derive(Clone, Debug, Default)]
pub struct ClusterSample {
    pub members: Vec<MemberSample>,
}

impl ClusterSample {
    /// Why the member with this ID is slow. The reports of all members count, because a slow one may not answer.
    pub fn slow_cause(&self, id: &str) -> Option<&'static str> {
        ["disk", "link", "processor"].into_iter().find(|cause| {
            let start = format!(r#"{{cause="{cause}",member="{id}","#);
            let mut reports = self.members.iter().flat_map(|sample| &sample.metrics);
            reports.any(|metrics| metrics.sum_of("ringd_member_slow", |labels| labels.starts_with(&start)) > Some(0.0))
        })
    }
}

#[derive(Clone, Debug)]
pub struct MemberSample {
    pub member: Member,
    /// Whether the member is unreachable and known to be a learner. The role of a reachable member is in its metrics.
    pub is_lost_learner: bool,
    /// The metrics, or why they can't be read.
    pub metrics: Result<MemberMetrics, String>,
}

#[derive(Clone, Debug)]
pub struct MemberMetrics {
    pub at: Instant,
    values: BTreeMap<String, f64>,
    /// Key prefixes, and how many of the sampled requests were about them.
    pub hot: Vec<(String, f64)>,
    /// The number of sampled requests.
    pub sampled: f64,
}

impl MemberMetrics {
    /// Parses the texts of `/metrics` and `/debug/vars`.
    pub fn parse(at: Instant, metrics: &str, vars: &[u8]) -> MemberMetrics {
        let values = metrics.lines().filter(|line| !line.starts_with('#')).filter_map(|line| {
            let (name, value) = line.trim_end().rsplit_once(' ')?;
            Some((name.trim_end().to_owned(), value.parse::<f64>().ok().filter(|value| value.is_finite())?))
        });
        let vars: serde_json::Value = serde_json::from_slice(vars).unwrap_or_default();
        let details = &vars["ringd.hot_prefixes"];
        let prefixes = details["prefixes"].as_array().map(Vec::as_slice).unwrap_or_default();
        let hot = prefixes.iter().filter_map(|one| {
            // Each prefix has one line of the table, also in a pipe.
            let name = one["prefix"].as_str()?.chars().take(PREFIX_CHARS_MAX);
            let shown = name.map(|c| if c.is_control() { '\u{fffd}' } else { c }).collect();
            Some((shown, one["count"].as_f64()?))
        });
        MemberMetrics {
            at,
            values: values.collect(),
            hot: hot.collect(),
            sampled: details["sampled"].as_f64().unwrap_or(0.0),
        }
    }

    /// A metric by its name with labels.
    pub fn get(&self, name: &str) -> Option<f64> {
        self.values.get(name).copied()
    }

    /// The sum of a metric over all labels.
    pub fn sum(&self, name: &str) -> Option<f64> {
        self.sum_of(name, |_| true)
    }

    /// The sum of a metric over the labels that `is_wanted` accepts.
    pub fn sum_of(&self, name: &str, is_wanted: impl Fn(&str) -> bool) -> Option<f64> {
        let labelled = self.values.range(format!("{name}{{")..).take_while(|(key, _)| is_labelled(key, name));
        labelled
            .filter(|(key, _)| is_wanted(&key[name.len()..]))
            .map(|(_, value)| *value)
            .reduce(|sum, value| sum + value)
    }

    /// The prefixes that have a quota, each with the used share of it.
    pub fn prefix_shares(&self) -> Vec<(String, f64)> {
        let share = |(name, used): (&String, &f64)| {
            let labels = name.strip_prefix("ringd_prefix_used_bytes")?;
            let quota = self.get(&format!("ringd_prefix_quota_bytes{labels}"))?;
            // Labels are escaped like strings in JSON.
            let label = labels.strip_prefix("{prefix=")?.strip_suffix('}')?;
            Some((serde_json::from_str(label).unwrap_or_else(|_| label.to_owned()), used / quota))
        };
        self.values.iter().filter_map(share).collect()
    }

    /// The buckets of a histogram without other labels: the upper bound and the number of values up to it, in ascending order.
    pub fn buckets(&self, name: &str) -> Vec<(f64, f64)> {
        let prefix = format!("{name}_bucket{{le=\"");
        let mut buckets: Vec<(f64, f64)> = self
            .values
            .range(prefix.clone()..)
            .map_while(|(key, count)| Some((key.strip_prefix(&prefix)?, *count)))
            .filter_map(|(rest, count)| {
                let bound = rest.strip_suffix("\"}")?;
                let bound = if bound == "+Inf" { f64::INFINITY } else { bound.parse().ok()? };
                Some((bound, count))
            })
            .collect();
        buckets.sort_by(|a, b| a.0.total_cmp(&b.0));
        buckets
    }
}

fn is_labelled(key: &str, name: &str) -> bool {
    key.strip_prefix(name).is_some_and(|rest| rest.starts_with('{'))
}

/// Queries all members repeatedly.
pub struct ClusterSampler {
    client: Client,
    members: Vec<Member>,
    /// Whether to try the endpoints that were given before the URLs that the members publish.
    as_given: bool,
}

impl ClusterSampler {
    pub fn new(client: Client, as_given: bool) -> ClusterSampler {
        ClusterSampler { client, members: Vec::new(), as_given }
    }

    /// Reads the list of members, and the metrics of each. If the list can't be read, the previous one is used.
    ///
    /// # Errors
    /// The list of members can't be read, and there is no previous one.
    pub fn sample(&mut self) -> Result<ClusterSample, ClientError> {
        match self.client.members_of_either_api() {
            Ok(mut members) => {
                members.sort_by(|a, b| (&a.name, &a.id).cmp(&(&b.name, &b.id)));
                self.members = members;
            }
            Err(error) if self.members.is_empty() => return Err(error),
            Err(_) => {}
        }

        let given = if self.as_given { self.given_urls() } else { BTreeMap::new() };
        let client = &self.client;
        let mut samples: Vec<MemberSample> = thread::scope(|scope| {
            let queries: Vec<_> = self
                .members
                .iter()
                .map(|member| {
                    let (client, given) = (client.sibling(), given.get(&member.id));
                    (member, scope.spawn(move || query(client, given.into_iter().chain(&member.client_urls))))
                })
                .collect();
            queries
                .into_iter()
                .map(|(member, query)| {
                    let metrics = query.join().unwrap_or_else(|_| Err("the query failed".to_owned()));
                    MemberSample { member: member.clone(), is_lost_learner: false, metrics }
                })
                .collect()
        });

        if samples.iter().any(|sample| sample.metrics.is_err()) {
            // If the v3 API requires a login, the learners are unknown.
            let learners = self.client.learners().unwrap_or_default();
            for sample in &mut samples {
                sample.is_lost_learner = sample.metrics.is_err() && learners.contains(&sample.member.id);
            }
        }
        Ok(ClusterSample { members: samples })
    }

    /// The given endpoints by the IDs of the members that answer at them.
    fn given_urls(&self) -> BTreeMap<String, String> {
        // If an endpoint doesn't answer, its member is queried at the URLs that the member publishes.
        let identify =
            |client: Client, endpoint: &Endpoint| Some((client.member_id_at(endpoint)?, endpoint.to_string()));
        thread::scope(|scope| {
            let endpoints = self.client.endpoints().iter();
            let queries: Vec<_> = endpoints
                .map(|endpoint| {
                    let client = self.client.sibling();
                    scope.spawn(move || identify(client, endpoint))
                })
                .collect();
            queries.into_iter().filter_map(|query| query.join().ok().flatten()).collect()
        })
    }
}

/// Reads the metrics at the first of `urls` that answers.
fn query<'a>(mut client: Client, urls: impl Iterator<Item = &'a String>) -> Result<MemberMetrics, String> {
    let mut why = "the member has published no client URL".to_owned();
    for url in urls {
        let result = url.parse::<Endpoint>().map_err(|error| error.to_string()).and_then(|endpoint| {
            let metrics = match client.fetch(&endpoint, "/metrics").map_err(|failure| failure.to_string())? {
                (200, body) => body,
                (status, _) => return Err(format!("/metrics: status {status}")),
            };
            let at = Instant::now();
            // If `/debug/vars` can't be read, such as without the login of root, only the hot prefixes are unknown.
            let vars = client.fetch_with_login(&endpoint, "/debug/vars").unwrap_or_default();
            Ok(MemberMetrics::parse(at, &String::from_utf8_lossy(&metrics), &vars))
        });
        match result {
            Ok(metrics) => return Ok(metrics),
            Err(reason) => why = reason,
        }
    }
    Err(why)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn metrics_are_found_by_name_label_and_bucket() {
        let text = "# HELP a b c\na 1\nb{m=\"GET\"} 2\nb{m=\"PUT\"} 3.5\nbc{m=\"PUT\"} 100\nnan NaN\nbroken\n\
                    h_bucket{le=\"0.1\"} 1\nh_bucket{le=\"+Inf\"} 4\nh_bucket{le=\"0.02\"} 0\n";
        let vars = br#"{"ringd.hot_prefixes":{"sampled":4,"prefixes":[{"prefix":"/a\u001b","count":3},{"count":1}]}}"#;
        let parsed = MemberMetrics::parse(Instant::now(), text, vars);
        assert_eq!((parsed.get("a"), parsed.get("nan"), parsed.get("none")), (Some(1.0), None, None));
        assert_eq!((parsed.sum("b"), parsed.sum("a")), (Some(5.5), None));
        assert_eq!(parsed.buckets("h"), [(0.02, 0.0), (0.1, 1.0), (f64::INFINITY, 4.0)]);
        assert_eq!((parsed.hot, parsed.sampled), (vec![("/a\u{fffd}".to_owned(), 3.0)], 4.0));
    }

    #[test]
    fn invalid_texts_are_ignored() {
        for (metrics, vars) in [("", &b""[..]), ("} {\n \n{", b"[]"), ("a{ 1\na} 2", b"{\"ringd.hot_prefixes\":3}")] {
            let parsed = MemberMetrics::parse(Instant::now(), metrics, vars);
            assert!(parsed.hot.is_empty() && parsed.buckets("a").is_empty());
        }
    }
}
