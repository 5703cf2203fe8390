//! `services`: lists instances.
//!
//! The collection `services` has an *entry* for each healthy instance. Those of the instances that were
//! registered over HTTP are *copies*. `--all` adds the registry, which has their originals and the failing
//! instances.

use crate::client_error::diagnose;
use crate::options::ClientOptions;
use crate::output::{Output, rows};
use crate::stale::StaleFlags;
use clap::Args;
use client::{Collection, Item, Span, Stale};
use errors::{Diagnostic, abbreviate, key_text};
use formats::discovery::instance::{Instance, merge};
use formats::discovery::records::{CATALOG_PREFIX, REGISTRY, Status};
use formats::discovery::registry::Registry;
use formats::discovery::table::Stored;
use formats::discovery::{COLLECTION, Details, instance_of};
use serde_json::{Value as Json, json};
use std::sync::Arc;
use store::collection::CollectionItem;
use store::{Key, LeaseId};

/// List healthy services.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  kvnode services\n  kvnode services --all\n  kvnode services web --tag v2 -o json"
)]
pub(crate) struct Services {
    /// Only list instances of this service
    name: Option<String>,
    /// Only list instances with this tag; may be repeated
    #[arg(long = "tag", value_name = "TAG")]
    tags: Vec<String>,
    /// Also list failing instances, and show the state and output of the checks
    #[arg(long)]
    all: bool,
    #[command(flatten)]
    stale: StaleFlags,
}

impl Services {
    pub(crate) async fn run(self, target: &ClientOptions) -> Result<Output, Diagnostic> {
        let client = target.connect().await?;
        let span = self.name.as_ref().map_or_else(Span::all, |name| Span::prefix(&format!("{name}/")));
        let Stale { value: mut entries, mut age } =
            read(self.stale, client.collection(COLLECTION), span).await?;
        // The copy of an instance that was registered over HTTP has a lowercase name.
        if let Some(name) =
            self.name.as_ref().filter(|name| entries.is_empty() && name.contains(char::is_uppercase))
        {
            let span = Span::prefix(&format!("{}/", name.to_ascii_lowercase()));
            Stale { value: entries, age } = read(self.stale, client.collection(COLLECTION), span).await?;
        }
        // This registry has no limit on memory, and its revision is unused. Without `--all` it stays empty.
        let mut registry = Registry::new(0, usize::MAX);
        if self.all {
            let records = read(self.stale, client.collection(REGISTRY), Span::prefix(CATALOG_PREFIX)).await?;
            registry.apply(&records.value);
            age = age.zip(records.age).map(|(first, second)| first.max(second));
        }
        let has_name = |i: &&Arc<Instance>| {
            self.name.as_ref().is_none_or(|name| name.eq_ignore_ascii_case(&i.service().name))
        };
        let mut instances = merge(
            entries.iter().filter_map(|item| self.instance(item)),
            registry.instances().filter(has_name),
        );
        instances.retain(|instance| self.tags.iter().all(|tag| instance.has_tag(tag.as_bytes())));
        if let (true, Some(name)) = (instances.is_empty(), &self.name) {
            return Err(self.stale.annotate_error(self.not_found(name), age));
        }
        let mut output = if self.all { with_health(&mut instances) } else { healthy(&instances) };
        if instances.is_empty() {
            let note = match self.all {
                true => "there are no services; 'kvnode register' registers one",
                false => {
                    "there are no services that are healthy; 'kvnode services --all' also lists failing ones"
                }
            };
            output.notes.push(note.to_owned());
        }
        Ok(self.stale.annotate(output, age))
    }

    /// With `--all`, a copy is left out, because the registry has its original.
    fn instance(&self, item: &CollectionItem) -> Option<Instance> {
        let key = str::from_utf8(item.key.as_bytes()).ok()?;
        let details =
            item.value.as_ref().map(Details::from_value).filter(|details| !(self.all && details.is_copy))?;
        // The 0 is the record's size in memory, which nothing counts here.
        Some(Instance::of_entry(key, instance_of(key)?, &Stored::new(details, item, 0)))
    }

    fn not_found(&self, name: &str) -> Diagnostic {
        let healthy = if self.all { "" } else { "healthy " };
        let cause = match (self.tags.is_empty(), self.all) {
            (true, false) => "it is not registered, its health checks fail, or its instances have host names, which only --all lists".to_owned(),
            (true, true) => {
                "it is not registered, or it fails and 'kvnode register' runs without --keep-failing"
                    .to_owned()
            }
            (false, _) => format!("no {healthy}instance has these tags"),
        };
        let fix = "'kvnode services --all' lists all services; 'kvnode register' registers one";
        Diagnostic::new(
            errors::SERVICE_NOT_FOUND,
            format!("there is no {healthy}service \"{}\"", key_text(name)),
            cause,
            fix,
        )
    }
}

/// Reads a span, in the form in which the discovery code decodes items. The age is `None` after a
/// linearizable read, or if the replica does not know it.
pub(super) async fn read(
    stale: StaleFlags,
    collection: Collection,
    span: Span,
) -> Result<Stale<Vec<CollectionItem>>, Diagnostic> {
    let read = match stale.is_set() {
        true => collection.list_stale(span, stale.max_age).await,
        false => collection.list(span).await.map(|value| Stale { value, age: None }),
    };
    let Stale { value: page, age } = read.map_err(diagnose)?;
    let item = |item: Item| CollectionItem {
        key: Key::new(item.key.as_bytes()),
        value: item.value,
        create_revision: item.created,
        mod_revision: item.changed,
        version: item.puts,
        lease: LeaseId(item.lease),
    };
    Ok(Stale { value: page.items.into_iter().map(item).collect(), age })
}

/// The tags and the metadata, for a table.
fn label_cells(instance: &Instance) -> [String; 2] {
    let meta: Vec<String> =
        instance.service().meta.iter().map(|(name, value)| format!("{name}={value}")).collect();
    [&instance.service().tags, &meta].map(|texts| abbreviate(&texts.join(",")))
}

fn healthy(instances: &[Arc<Instance>]) -> Output {
    let (mut plain, mut all, mut table) = (String::new(), Vec::new(), Vec::new());
    for instance in instances {
        let (service, address) = (instance.service(), instance.address_text());
        let check: String = instance.checks.iter().map(|check| check.stored.record.notes.as_str()).collect();
        plain.push_str(&format!("{} {address}\n", service.name));
        all.push(json!({ "name": service.name, "address": address, "check": check, "tags": service.tags, "meta": service.meta }));
        table.push([service.name.clone(), address, check].into_iter().chain(label_cells(instance)).collect());
    }
    Output::new(plain, json!(all), rows(&["NAME", "ADDRESS", "CHECK", "TAGS", "META"], table))
}

fn with_health(instances: &mut [Arc<Instance>]) -> Output {
    instances.sort_by_cached_key(|instance| instance.service().name.to_ascii_lowercase());
    // The output of a check comes from any server, and must not control the terminal.
    let printable = |text: String| text.replace(char::is_control, " ");
    let (mut plain, mut table) = (String::new(), Vec::new());
    for instance in &*instances {
        let failing = instance.all_checks().filter(|check| check.status() != Status::Passing).map(|check| {
            let texts = [check.id.as_str(), &check.stored.record.notes, check.output()];
            printable(texts.into_iter().filter(|text| !text.is_empty()).collect::<Vec<_>>().join(": "))
        });
        let failing: Vec<String> = failing.collect();
        let head =
            [instance.service().name.clone(), instance.address_text(), instance.status().name().to_owned()]
                .map(printable);
        plain.push_str(&format!("{}\n", head.join(" ")));
        plain.extend(failing.iter().map(|line| format!("  {line}\n")));
        let place = [instance.machine.name.clone(), instance.id.clone()].map(printable);
        table.push(
            head.into_iter()
                .chain(place)
                .chain(label_cells(instance))
                .chain([abbreviate(&failing.join("; "))])
                .collect(),
        );
    }
    let all: Json = instances.iter().map(|instance| instance.to_json()).collect();
    Output::new(
        plain,
        all,
        rows(&["NAME", "ADDRESS", "HEALTH", "NODE", "ID", "TAGS", "META", "FAILING"], table),
    )
}
