//! Increments a counter, which other clients may increment at the same time.

use std::error::Error;

use ringd_client::{Client, ClientError, Condition, GetOptions, Options, SetOptions};

const KEY: &str = "/counter";
const KEY_NOT_FOUND: u32 = 100;
const COMPARE_FAILED: u32 = 101;
const KEY_EXISTS: u32 = 105;

fn main() -> Result<(), Box<dyn Error>> {
    let urls = std::env::args().nth(1).ok_or("usage: counter URL[,URL]...")?;
    let endpoints = urls.split(',').map(str::parse).collect::<Result<_, _>>()?;
    let mut client = Client::new(endpoints, Options::default());

    loop {
        let (count, condition) = match client.get(KEY, GetOptions { quorum: true, ..GetOptions::default() }) {
            Ok(response) => {
                let node = response.node.ok_or("the response has no key")?;
                (node.value.parse::<u64>()? + 1, Condition { index: node.modified_index, ..Condition::default() })
            }
            Err(ClientError::Api(error)) if error.error_code == KEY_NOT_FOUND => {
                (1, Condition { exists: Some(false), ..Condition::default() })
            }
            Err(error) => return Err(error.into()),
        };

        match client.set(KEY, count.to_string(), &SetOptions { condition, ..SetOptions::default() }) {
            Ok(_) => {
                println!("{count}");
                return Ok(());
            }
            // Another client has written the key since the read.
            Err(ClientError::Api(error)) if matches!(error.error_code, COMPARE_FAILED | KEY_EXISTS) => {}
            // After a timeout, the write may have been applied, so a repetition could count twice.
            Err(error) => return Err(error.into()),
        }
    }
}
