//! Launches nodes as containers of a Docker Engine, in the network of their host.
//!
//! Labels name the cluster, the host and the node. The launcher lists containers by labels and by
//! names, and then uses only their ids. The configuration and the key are copied into a container
//! before it starts, so the host needs no files, and `docker inspect` shows no secret.

mod engine;
mod formats;

pub(crate) use engine::Endpoint;
pub use formats::container_log_text;

use super::host::{Action, Ending, HostError, Instance, Listing, NodePaths, Order, Resources};
use crate::inventory::Exit;
use engine::{Body, Engine};
use formats::{PrivateFile, archive};
use hyper::{Method, StatusCode};
use serde::Deserialize;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::path::PathBuf;

/// The label with the cluster and the host, as `CLUSTER/HOST`.
const OWNER_LABEL: &str = "nearstate.orchestrator";
/// The label with the node's name.
const NODE_LABEL: &str = "nearstate.node";
/// Commands in the container look for the configuration here.
const CONFIG: &str = "/etc/nearstate/node.toml";
const KEY_FILE: &str = "/etc/nearstate/cluster.key";
const DIRECTORY: &str = "/node/files";
const LASTING_DIRECTORY: &str = "/node/data";
/// Lines of the log that are read of an ended container.
const LOG_LINES: usize = 10;

/// How containers are launched.
#[derive(Clone, Debug)]
pub(crate) struct DockerLaunch {
    pub(crate) endpoint: Endpoint,
    pub(crate) cluster: String,
    pub(crate) host: String,
    pub(crate) image: String,
    pub(crate) capabilities: Vec<String>,
    /// Mounts, in the form of `docker run --volume`.
    pub(crate) volumes: Vec<String>,
    /// The orchestrator's file with the cluster's key.
    pub(crate) key_file: Option<PathBuf>,
    /// Whether nodes need a volume for their logs.
    pub(crate) is_durable: bool,
}

impl DockerLaunch {
    pub(super) fn paths(&self) -> NodePaths {
        NodePaths {
            directory: DIRECTORY.into(),
            lasting_directory: LASTING_DIRECTORY.into(),
            key_file: self.key_file.as_ref().map(|_| KEY_FILE.into()),
        }
    }

    fn owner(&self) -> String {
        format!("{}/{}", self.cluster, self.host)
    }

    /// The name of a node's container and of its volume. Names of clusters have no dots.
    fn container_name(&self, node: &str) -> String {
        format!("nearstate.{}.{node}", self.cluster)
    }

    /// Whether a container has the name of its node. `docker commit` passes labels on to an image.
    fn has_named(&self, container: &Container) -> bool {
        container.labels.get(NODE_LABEL).is_some_and(|node| {
            let name = format!("/{}", self.container_name(node));
            container.names.iter().flatten().any(|it| *it == name)
        })
    }

    fn container(&self, node: &str) -> Value {
        let lasting = format!("{}:{LASTING_DIRECTORY}", self.container_name(node));
        let volumes = self.volumes.iter().chain(self.is_durable.then_some(&lasting));
        json!({
            "Image": self.image,
            "Cmd": ["node", "--config", CONFIG],
            // Docker gives capabilities only to root.
            "User": "0:0",
            "Labels": { OWNER_LABEL: self.owner(), NODE_LABEL: node },
            // The orchestrator asks the cluster instead.
            "Healthcheck": { "Test": ["NONE"] },
            "HostConfig": {
                "NetworkMode": "host",
                "CapDrop": ["ALL"],
                "CapAdd": self.capabilities,
                "Binds": volumes.collect::<Vec<_>>(),
            },
        })
    }
}

/// A container in the engine's list.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Container {
    id: String,
    /// Each begins with a slash.
    names: Option<Vec<String>>,
    state: String,
    /// Such as `Exited (137) 2 seconds ago`.
    status: String,
    labels: BTreeMap<String, String>,
}

impl Container {
    fn runs(&self) -> bool {
        matches!(&*self.state, "running" | "paused" | "restarting")
    }

    fn exit(&self) -> Option<Exit> {
        let (code, _) = self.status.strip_prefix("Exited (")?.split_once(')')?;
        code.parse().ok().map(Exit::Code)
    }
}

/// The launcher of one engine.
pub(crate) struct DockerHost {
    launch: DockerLaunch,
    engine: Engine,
    /// The last listing, if it succeeded. Resources and logs are read only once.
    last: Option<Listing>,
}

impl DockerHost {
    pub(super) fn new(launch: DockerLaunch) -> Self {
        Self { engine: Engine::new(launch.endpoint.clone()), launch, last: None }
    }

    pub(super) async fn list(&mut self) -> Result<Listing, HostError> {
        let last = match self.last.take() {
            Some(last) => last,
            None => Listing { resources: self.resources().await?, instances: Vec::new() },
        };
        let mut instances = Vec::new();
        for container in self.containers().await? {
            let Some(name) = container.labels.get(NODE_LABEL).cloned() else { continue };
            let known = last.instances.iter().find(|known| known.id == container.id);
            let known = known.and_then(|known| known.ending.clone());
            let exit = container.exit();
            let ending = match known.filter(|known| known.exit == exit) {
                _ if container.runs() => None,
                Some(known) => Some(known),
                None => Some(Ending { exit, log_tail: self.log_tail(&container.id).await }),
            };
            instances.push(Instance { name, id: container.id, ending });
        }
        Ok(self.last.insert(Listing { instances, ..last }).clone())
    }

    async fn resources(&mut self) -> Result<Resources, HostError> {
        #[derive(Deserialize)]
        struct Info {
            #[serde(rename = "NCPU")]
            cores: f64,
            #[serde(rename = "MemTotal")]
            memory_bytes: u64,
        }
        let Info { cores, memory_bytes } = self.engine.get("/info").await?.json()?;
        Ok(Resources { cores, memory_mib: memory_bytes >> 20 })
    }

    async fn containers(&mut self) -> Result<Vec<Container>, HostError> {
        let filters = json!({ "label": [format!("{OWNER_LABEL}={}", self.launch.owner())] });
        let filters: String = filters.to_string().bytes().map(|it| format!("%{it:02x}")).collect();
        let path = format!("/containers/json?all=true&filters={filters}");
        let labelled: Vec<Container> = self.engine.get(&path).await?.json()?;
        Ok(labelled.into_iter().filter(|container| self.launch.has_named(container)).collect())
    }

    /// Returns the end of a container's log. Not all log drivers can tell it.
    async fn log_tail(&mut self, id: &str) -> String {
        let path = format!("/containers/{id}/logs?stdout=true&stderr=true&tail={LOG_LINES}");
        let bytes = self.engine.get(&path).await.and_then(engine::Answer::bytes);
        bytes.ok().and_then(|bytes| container_log_text(&bytes)).unwrap_or_default()
    }

    pub(super) async fn execute(&mut self, order: &Order) -> Result<(), HostError> {
        match &order.action {
            Action::Start(config) => self.start(&order.name, config).await,
            Action::Stop(id) => self.signal(id, "TERM").await,
            Action::Kill(id) => self.signal(id, "KILL").await,
            Action::Remove(id) => self.remove(id).await,
        }
    }

    async fn start(&mut self, node: &str, config: &str) -> Result<(), HostError> {
        let key = self.launch.key_file.as_deref();
        let key = key.map(|path| std::fs::read(path).map_err(HostError::file(path))).transpose()?;
        let mut files = vec![PrivateFile { path: CONFIG, content: config.as_bytes() }];
        files.extend(key.as_deref().map(|content| PrivateFile { path: KEY_FILE, content }));
        for container in self.containers().await? {
            if container.labels.get(NODE_LABEL).is_some_and(|name| name == node) {
                self.remove(&container.id).await?;
            }
        }
        let id = self.create(node).await?;
        let path = format!("/containers/{id}/archive?path=/");
        self.engine.call(Method::PUT, &path, Body::Tar(archive(&files))).await?.bytes()?;
        let path = format!("/containers/{id}/start");
        self.engine.call(Method::POST, &path, Body::Empty).await?.bytes().map(drop)
    }

    async fn create(&mut self, node: &str) -> Result<String, HostError> {
        #[derive(Deserialize)]
        #[serde(rename_all = "PascalCase")]
        struct Created {
            id: String,
        }
        let name = self.launch.container_name(node);
        let path = format!("/containers/create?name={name}");
        let body = Body::Json(self.launch.container(node));
        let answer = self.engine.call(Method::POST, &path, body).await?;
        match answer.status() {
            StatusCode::NOT_FOUND => Err(HostError::NoImage(self.launch.image.clone())),
            StatusCode::CONFLICT => Err(HostError::NameTaken(name)),
            _ => answer.json().map(|Created { id }| id),
        }
    }

    async fn signal(&mut self, id: &str, signal: &str) -> Result<(), HostError> {
        self.change(Method::POST, &format!("/containers/{id}/kill?signal={signal}")).await
    }

    /// Removes a container with its unnamed volumes, unless it runs.
    async fn remove(&mut self, id: &str) -> Result<(), HostError> {
        self.change(Method::DELETE, &format!("/containers/{id}?v=true")).await
    }

    /// Changes a container. If it is gone or in another state by now, the next listing tells.
    async fn change(&mut self, method: Method, path: &str) -> Result<(), HostError> {
        let answer = self.engine.call(method, path, Body::Empty).await?;
        match answer.status() {
            StatusCode::NOT_FOUND | StatusCode::CONFLICT => Ok(()),
            _ => answer.bytes().map(drop),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_container_with_inherited_labels_is_no_node() {
        let launch = DockerLaunch {
            endpoint: Endpoint::Unix("docker.sock".into()),
            cluster: "x".to_owned(),
            host: "a".to_owned(),
            image: "nearstate".to_owned(),
            capabilities: Vec::new(),
            volumes: Vec::new(),
            key_file: None,
            is_durable: false,
        };
        let labels = &launch.container("a")["Labels"];
        for (names, is_node) in [
            (json!(["/nearstate.x.a"]), true),
            (json!(["/copy"]), false),
            (json!(["/nearstate.x.a-2"]), false),
            (Value::Null, false),
        ] {
            let listed =
                json!({ "Id": "1", "Names": names, "State": "", "Status": "", "Labels": labels });
            assert_eq!(
                launch.has_named(&serde_json::from_value(listed).unwrap()),
                is_node,
                "{names}"
            );
        }
    }
}
