//! Certificates and state of a cluster.

mod followers;

use std::io::Write;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use ::cluster::id::NodeId;
use ::cluster::mesh::ca::{self, CertificateAndKey, JoinToken};
use ::cluster::mesh::tls::Tls;
use serde_json::Value;
use troop_settings::Settings;
use troop_settings::followers::FollowerRights;

use super::args::{AuthorityStep, ClusterCommand, NodeAccess, NodeLocation};
use super::connection::NodeConnection;
use super::output::print_json;
use super::privileges::as_owner;
use super::table::columns;
use super::{
    CommandResult, Program, api, fail, print_error, print_line, print_lines, process,
    running_settings,
};

const CA_CERT: &str = "ca.crt";
const CA_KEY: &str = "ca.key";
/// The authority that will replace the current one.
const NEXT_CERT: &str = "next.crt";
const NEXT_KEY: &str = "next.key";
/// The certificate of the previous authority.
const OLD_CERT: &str = "old.crt";
const CERT: &str = "node.crt";
const KEY: &str = "node.key";
const SECRET: u32 = 0o600;
const PUBLIC: u32 = 0o644;

pub fn run(command: &ClusterCommand, name: Program) -> CommandResult {
    match command {
        ClusterCommand::Init { dir, name, days } => init(dir, name, days_of(*days)),
        ClusterCommand::Invite {
            node,
            dir,
            seeds,
            days,
        } => invite(node.as_deref(), dir, seeds, days_of(*days)),
        ClusterCommand::Join { token, dir } => join(token, dir),
        ClusterCommand::Authority { step, dir, name } => match step {
            AuthorityStep::Begin => begin(dir, name),
            AuthorityStep::Switch => switch(dir),
            AuthorityStep::Finish => finish(dir),
        },
        ClusterCommand::Rotate { dir, ca, days } => {
            rotate(dir, ca.as_deref().unwrap_or(dir), days_of(*days))
        }
        ClusterCommand::Token {
            read_only,
            location,
        } => token(*read_only, location),
        ClusterCommand::Release { location } => release(location, name),
        ClusterCommand::Status { json, node } => status(*json, node, name),
        ClusterCommand::Resume { location } => resume(location, name),
        ClusterCommand::Leave { location } => leave(location, name),
        ClusterCommand::Forget {
            node,
            force,
            location,
        } => forget(node, *force, location, name),
    }
}

fn token(is_read_only: bool, location: &NodeLocation) -> CommandResult {
    let rights = match is_read_only {
        true => FollowerRights::ReadOnly,
        false => FollowerRights::ReadWrite,
    };
    let mut all_secrets = super::settings(location)?.follower_secrets().into_iter();
    let Some(secrets) = all_secrets.find(|secrets| secrets.rights == rights) else {
        return fail(format!(
            "{} is not set; set it to a random secret on all members, which `openssl rand -hex \
             32` creates",
            rights.setting()
        ));
    };

    print_line(&troop_node::token_for(&secrets)?);
    Ok(ExitCode::SUCCESS)
}

fn days_of(days: u32) -> Duration {
    Duration::from_secs(u64::from(days) * 86_400)
}

fn init(dir: &Path, name: &str, life: Duration) -> CommandResult {
    absent(dir, &[CA_CERT, CA_KEY, CERT, KEY])?;
    let authority = ca::create(name)?;
    let node = NodeId::random();
    let pair = ca::issue(&authority, node, life)?;
    write(dir, CA_KEY, &authority.key, SECRET)?;
    write(dir, CA_CERT, &authority.certificate, PUBLIC)?;
    write(dir, KEY, &pair.key, SECRET)?;
    write(dir, CERT, &pair.certificate, PUBLIC)?;
    print_line(&format!("cluster created; this node's ID is {node}"));
    print_settings(dir, &[]);
    let key = dir.join(CA_KEY);
    print_error(&format!(
        "store {} somewhere safe, not on the nodes; you only need it to invite nodes and replace \
            certificates",
        key.display()
    ));
    Ok(ExitCode::SUCCESS)
}

fn invite(node: Option<&str>, dir: &Path, seeds: &[String], life: Duration) -> CommandResult {
    let node = match node.map(str::parse) {
        None => NodeId::random(),
        Some(Ok(node)) => node,
        Some(Err(_)) => return fail("expected a node ID, as shown by `troop cluster status`"),
    };
    let token = JoinToken::issue(&authority(dir)?, node, seeds.to_vec(), life)?;
    print_error(&format!(
        "token for node {}; it contains a private key, keep it secret:",
        token.node
    ));
    print_line(&token.to_text());
    Ok(ExitCode::SUCCESS)
}

fn join(token: &str, dir: &Path) -> CommandResult {
    // arguments are visible to all users of a machine, so a token can also be read from a file or
    // pipe
    let text = match token {
        "-" => std::io::read_to_string(std::io::stdin())?,
        token => match token.strip_prefix('@') {
            Some(file) => std::fs::read_to_string(file)
                .or_else(|error| fail(format!("could not read {file}: {error}")))?,
            None => token.to_owned(),
        },
    };
    let token = JoinToken::from_text(&text)?;
    let renewed = renews(&token, dir)?;
    // same order as when a certificate is renewed
    write(dir, CA_CERT, &token.ca, PUBLIC)?;
    write(dir, KEY, &token.pair.key, SECRET)?;
    write(dir, CERT, &token.pair.certificate, PUBLIC)?;
    if renewed {
        print_line(&format!(
            "node {} has a new certificate; run `troop reload` to use it",
            token.node
        ));
        return Ok(ExitCode::SUCCESS);
    }
    print_line(&format!("this node's ID is {}", token.node));
    print_settings(dir, &token.seeds);
    Ok(ExitCode::SUCCESS)
}

/// Whether the directory contains a certificate of the token's node. Certificates of other nodes
/// are not overwritten.
fn renews(token: &JoinToken, dir: &Path) -> anyhow::Result<bool> {
    let authority = dir.join(CA_CERT);
    let same_authority = std::fs::read_to_string(&authority)
        .is_ok_and(|there| there.trim_end() == token.ca.trim_end());
    if dir.join(CA_KEY).exists() && !same_authority {
        return fail(format!(
            "{} contains the key of another certificate authority; use another directory",
            dir.display()
        ));
    }
    if !dir.join(CERT).exists() {
        let in_the_way: &[&str] = if same_authority {
            &[KEY]
        } else {
            &[KEY, CA_CERT]
        };
        absent(dir, in_the_way)?;
        return Ok(false);
    }
    let node = Tls::new(&read(dir, CERT)?, &read(dir, KEY)?, &read(dir, CA_CERT)?)?.node();
    if node != token.node {
        let certificate = dir.join(CERT);
        return fail(format!(
            "{} belongs to node {node}, but the token is for node {}",
            certificate.display(),
            token.node
        ));
    }
    let known = std::fs::read_to_string(&authority)?;
    if !certificates(&token.ca).any(|certificate| certificates(&known).any(|k| k == certificate)) {
        return fail(format!(
            "{} belongs to another cluster; create the token with the certificate authority of \
                this one, or use another directory",
            authority.display()
        ));
    }
    Ok(true)
}

/// The certificates in a PEM text.
fn certificates(pem: &str) -> impl Iterator<Item = &str> {
    pem.split("-----BEGIN CERTIFICATE-----")
        .map(str::trim)
        .filter(|text| !text.is_empty())
}

fn rotate(dir: &Path, ca: &Path, life: Duration) -> CommandResult {
    let authority = authority(ca)?;
    let node = Tls::new(&read(dir, CERT)?, &read(dir, KEY)?, &read(dir, CA_CERT)?)?.node();
    let pair = ca::issue(&authority, node, life)?;
    // a running node only reads the files when it is reloaded
    write(dir, CA_CERT, &authority.certificate, PUBLIC)?;
    write(dir, KEY, &pair.key, SECRET)?;
    write(dir, CERT, &pair.certificate, PUBLIC)?;
    print_line(&format!(
        "node {node} has a new certificate; run `troop reload` to use it"
    ));
    Ok(ExitCode::SUCCESS)
}

/// Creates the next authority. Its certificate is appended to the current one, which still issues
/// certificates.
fn begin(dir: &Path, name: &str) -> CommandResult {
    absent(dir, &[NEXT_CERT, NEXT_KEY, OLD_CERT])?;
    let own = authority(dir)?.certificate;
    let next = ca::create(name)?;
    write(dir, NEXT_KEY, &next.key, SECRET)?;
    write(dir, NEXT_CERT, &next.certificate, PUBLIC)?;
    write(
        dir,
        CA_CERT,
        &format!("{}\n{}", own.trim_end(), next.certificate),
        PUBLIC,
    )?;
    print_line("new certificate authority created; renewed nodes trust both authorities");
    print_rotate_hint("switch");
    Ok(ExitCode::SUCCESS)
}

/// Replaces the current authority by the next one. Can be repeated after an interruption.
fn switch(dir: &Path) -> CommandResult {
    let (next, key) = (text(dir, NEXT_CERT)?, text(dir, NEXT_KEY)?);
    let old = match text(dir, OLD_CERT) {
        Ok(old) => old,
        Err(_) => match text(dir, CA_CERT)?.trim_end().strip_suffix(next.trim_end()) {
            Some(old) => old.to_owned(),
            None => {
                return fail(format!(
                    "{} does not contain {NEXT_CERT}",
                    dir.join(CA_CERT).display()
                ));
            }
        },
    };
    write(dir, OLD_CERT, &old, PUBLIC)?;
    write(dir, CA_CERT, &format!("{}\n{old}", next.trim_end()), PUBLIC)?;
    write(dir, CA_KEY, &key, SECRET)?;
    for name in [NEXT_KEY, NEXT_CERT] {
        std::fs::remove_file(dir.join(name))?;
    }
    print_line("the new authority now issues certificates; the old one is still trusted");
    print_rotate_hint("finish");
    Ok(ExitCode::SUCCESS)
}

fn finish(dir: &Path) -> CommandResult {
    if dir.join(NEXT_KEY).exists() {
        return fail(
            "the old authority still issues certificates: run `troop cluster authority \
            switch` first"
                .to_owned(),
        );
    }
    let old = String::from_utf8(read(dir, OLD_CERT)?)?;
    let both = authority(dir)?.certificate;
    let Some(own) = both.trim_end().strip_suffix(old.trim_end()) else {
        return fail(format!(
            "{} does not contain {OLD_CERT}",
            dir.join(CA_CERT).display()
        ));
    };
    write(dir, CA_CERT, own, PUBLIC)?;
    // exists if the previous step was interrupted at its end
    let _ = std::fs::remove_file(dir.join(NEXT_CERT));
    std::fs::remove_file(dir.join(OLD_CERT))?;
    print_line("old certificate authority removed; renewed nodes no longer trust it");
    print_line(
        "renew the certificates of all nodes: for each, run `troop cluster invite --node ID` here, \
            and `troop cluster join` and `troop reload` there",
    );
    Ok(ExitCode::SUCCESS)
}

fn print_rotate_hint(next: &str) {
    print_line(
        "renew the certificates of all nodes: for each, run `troop cluster invite --node ID` here, \
            and `troop cluster join` and `troop reload` there",
    );
    print_line(&format!(
        "when all nodes are done, run `troop cluster authority {next}`"
    ));
}

fn print_settings(dir: &Path, seeds: &[String]) {
    print_line("add these settings to the node:");
    print_line("");
    print_line("cluster = on");
    for (setting, name) in [
        ("cluster_cert", CERT),
        ("cluster_cert_key", KEY),
        ("cluster_ca_cert", CA_CERT),
    ] {
        let path = std::path::absolute(dir.join(name)).unwrap_or_else(|_| dir.join(name));
        print_line(&format!("{setting} = {}", path.display()));
    }
    if !seeds.is_empty() {
        print_line(&format!("cluster_seeds = {}", seeds.join(", ")));
    }
}

fn authority(dir: &Path) -> anyhow::Result<CertificateAndKey> {
    Ok(CertificateAndKey {
        certificate: text(dir, CA_CERT)?,
        key: text(dir, CA_KEY)?,
    })
}

fn text(dir: &Path, name: &str) -> anyhow::Result<String> {
    Ok(String::from_utf8(read(dir, name)?)?)
}

fn read(dir: &Path, name: &str) -> anyhow::Result<Vec<u8>> {
    let path = dir.join(name);
    std::fs::read(&path)
        .or_else(|error| fail(format!("could not read {}: {error}", path.display())))
}

fn absent(dir: &Path, names: &[&str]) -> anyhow::Result<()> {
    match names
        .iter()
        .map(|name| dir.join(name))
        .find(|path| path.exists())
    {
        Some(path) => fail(format!(
            "{} already exists. Will not overwrite it.",
            path.display()
        )),
        None => Ok(()),
    }
}

/// Writes a file atomically.
fn write(dir: &Path, name: &str, text: &str, mode: u32) -> anyhow::Result<()> {
    let path = dir.join(name);
    let new = dir.join(format!("{name}.new"));
    let written = as_owner(dir, || {
        std::fs::DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(dir)?;
        let _ = std::fs::remove_file(&new);
        std::fs::OpenOptions::new()
            .write(true)
            .create_new(true)
            .mode(mode)
            .open(&new)?
            .write_all(text.as_bytes())?;
        Ok(std::fs::rename(&new, &path)?)
    });
    written.or_else(|error| fail(format!("could not write {}: {error}", path.display())))
}

/// Sends a request to the running node.
fn call_node(
    settings: &Settings,
    name: Program,
    method: &str,
    path: &str,
) -> anyhow::Result<api::ApiResponse> {
    process::must_respond(settings, name)?;
    let response = api::call(settings, method, path, "")?;
    if response.status != 404 {
        return Ok(response);
    }

    match process::configuration(settings) {
        Some(node) if node["role"] == "data_plane" || node["cluster_follow"][0].is_string() => {
            fail("this node is a follower; run this command on a member of a cluster")
        }
        Some(node) if node["cluster"] != true => {
            fail("this node isn't part of a cluster; to join one, start it with cluster = on")
        }
        _ => Ok(response),
    }
}

fn unexpected<T>(response: &api::ApiResponse) -> anyhow::Result<T> {
    fail(format!(
        "the node responded with {}: {}",
        response.status,
        response.body.trim_end()
    ))
}

fn resume(location: &NodeLocation, name: Program) -> CommandResult {
    let settings = running_settings(location)?;
    let response = call_node(&settings, name, "POST", "/cluster/resume")?;
    if response.status != 204 {
        return unexpected(&response);
    }

    print_line(
        "the node serves its own configuration; repeat the changes that it has missed, and remove \
            the lost nodes with `troop cluster forget`",
    );
    Ok(ExitCode::SUCCESS)
}

fn leave(location: &NodeLocation, name: Program) -> CommandResult {
    let settings = running_settings(location)?;
    let response = call_node(&settings, name, "POST", "/cluster/leave")?;
    if response.status != 204 {
        return unexpected(&response);
    }
    print_line("the node has left the cluster");
    process::stop(&settings, name)
}

fn forget(node: &str, force: bool, location: &NodeLocation, name: Program) -> CommandResult {
    if node.parse::<NodeId>().is_err() {
        return fail("expected a node ID, as shown by `troop cluster status`");
    }
    let response = call_node(
        &running_settings(location)?,
        name,
        "DELETE",
        &format!("/cluster/nodes/{node}?force={force}"),
    )?;
    match response.status {
        204 => {
            // certificates have a precision of one second, so one from this second is revoked too
            std::thread::sleep(Duration::from_secs(1));
            print_line(&format!(
                "node {node} was removed from the cluster; with cluster_secret, it joins again \
                    when it restarts; with certificates, it needs `troop cluster invite --node \
                    {node}`"
            ));
            Ok(ExitCode::SUCCESS)
        }
        404 => fail(format!(
            "node {node} is not in the cluster; to revoke its certificate anyway, use --force"
        )),
        409 => {
            fail("the node is running: run `troop cluster leave` on it, stop it, or use --force")
        }
        _ => unexpected(&response),
    }
}

/// Like `call_node`, but parses the response's body.
fn call(location: &NodeLocation, name: Program, method: &str, path: &str) -> anyhow::Result<Value> {
    let response = call_node(&running_settings(location)?, name, method, path)?;
    if response.status != 200 {
        return unexpected(&response);
    }
    Ok(serde_json::from_str(&response.body)?)
}

fn release(location: &NodeLocation, name: Program) -> CommandResult {
    let released = call(location, name, "DELETE", "/cluster/quarantine")?;
    print_line(&format!(
        "records released from quarantine: {}",
        released["released"]
    ));
    Ok(ExitCode::SUCCESS)
}

/// Succeeds if all known members are ready. Followers come and go, so they have no part in that.
fn status(is_json: bool, node: &NodeAccess, name: Program) -> CommandResult {
    // Probes run this command, so decK's variables must not send it to another node.
    let is_remote = node.address.is_some() || node.remote_option().is_some();
    let remote = is_remote
        .then(|| NodeConnection::open(node, name))
        .transpose()?;
    let get = |path: &str| match &remote {
        Some(remote) => remote.call("GET", path, "")?.json(&format!("GET {path}")),
        None => call(&node.location, name, "GET", path),
    };

    let status = get("/cluster/status?followers=all")?;
    let mut nodes = status["nodes"].as_array().cloned().unwrap_or_default();
    // only each node itself knows this; a node that is still joining can't ask the others
    let reports = match status.get("accepts_writes") {
        Some(_) => get("/cluster/nodes"),
        None => Ok(Value::Null),
    };
    let reports = reports.unwrap_or_else(|error| {
        print_error(&format!("cannot tell which nodes are draining: {error:#}"));
        Value::Null
    });
    for report in reports["data"].as_array().into_iter().flatten() {
        let node = nodes.iter_mut().find(|node| node["id"] == report["id"]);
        let Some(node) = node else { continue };
        if report["draining"] == true {
            node["ready"] = false.into();
        }
        node["draining"] = (report["draining"] == true).into();
        if let Some(problem) = report["write_problem"].as_str() {
            node["last_error"] = format!("rejects changes: {problem}").into();
        }
    }

    let is_well = nodes
        .iter()
        .all(|node| node["alive"] == true && node["ready"] == true);
    if is_json {
        nodes.extend(followers::as_nodes(&status["followers"]));
        print_json(&nodes.into());
    } else {
        print_nodes(&nodes);
        followers::print(&status["followers"]);
    }
    Ok(ExitCode::from(u8::from(!is_well)))
}

fn print_nodes(nodes: &[Value]) {
    let headings = [
        "id", "name", "alive", "ready", "lag ms", "version", "digest",
    ];
    let mut rows = vec![headings.map(str::to_owned).to_vec()];
    for node in nodes {
        let [id, name, alive, ready, lag, version, digest] =
            ["id", "name", "alive", "ready", "lag", "version", "digest"].map(|field| {
                match &node[field] {
                    Value::Null => "-".to_owned(),
                    Value::String(text) if text.is_empty() => "-".to_owned(),
                    Value::String(text) => text.clone(),
                    other => other.to_string(),
                }
            });
        let ready = match node["draining"] == true {
            true => "draining".to_owned(),
            false => ready,
        };
        // Scripts count columns from both ends, so the commit doesn't get one of its own.
        let version = match node["commit"].as_str() {
            Some(commit) => format!("{version}+{commit}"),
            None => version,
        };
        rows.push(vec![id, name, alive, ready, lag, version, digest]);
    }

    print_lines(&columns(&rows));
    for error in nodes.iter().filter_map(last_error) {
        print_line(&error);
    }
}

/// The last error of a node, after the node's name or ID.
fn last_error(node: &Value) -> Option<String> {
    let error = node["last_error"].as_str()?;
    let name = node["name"].as_str().filter(|name| !name.is_empty());
    let name = name.or(node["id"].as_str()).unwrap_or_default();
    Some(format!("{name}: {error}"))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::last_error;

    #[test]
    fn errors_say_which_node_has_them() {
        let mut node = json!({"id": "b7", "name": "gw-1", "last_error": "no route to host"});
        assert_eq!(last_error(&node).as_deref(), Some("gw-1: no route to host"));
        node["name"] = "".into();
        assert_eq!(last_error(&node).as_deref(), Some("b7: no route to host"));
        node["last_error"].take();
        assert_eq!(last_error(&node), None);
    }
}
