//! Finds documents by their fields, and manages the indexes that make it fast.

use crate::channel::Channel;
use crate::route::Target;
use crate::{Client, Error, ListedKey, Ttl, Value};
use proto::client_api::{value_for_request, value_from_wire};
use proto::methods::documents::{ADD_INDEX, REMOVE_INDEX};
use proto::v1;
use proto::v1::documents_client::DocumentsClient;

pub(crate) fn documents(channel: Channel) -> DocumentsClient<Channel> {
    DocumentsClient::new(channel).max_decoding_message_size(usize::MAX)
}

/// A value in a response of the node at `endpoint`.
pub(crate) fn optional_value(wire: Option<v1::Value>, endpoint: &str) -> Result<Option<Value>, Error> {
    let value = wire.map(|value| value_from_wire(Some(value))).transpose();
    value.map_err(|e| Error::malformed_response(endpoint, &e.to_string()))
}

/// An expression that selects documents. The node checks it.
#[derive(Clone, Debug, PartialEq)]
pub struct Filter(pub(crate) v1::Filter);

impl Filter {
    /// An expression such as `city == $city and age >= 30`.
    pub fn new(expression: &str) -> Filter {
        Filter(v1::Filter { expression: expression.to_owned(), ..Default::default() })
    }

    /// Gives `$name` a value. It is never parsed, so pass all text from users this way.
    pub fn bind(mut self, name: &str, value: &Value) -> Filter {
        self.0.parameters.insert(name.to_owned(), value_for_request(value));
        self
    }

    /// The mistake for which a node would refuse the expression, such as `True`, if there is one. This asks
    /// no node.
    pub fn warnings(&self) -> Vec<String> {
        let parameters = self.0.parameters.clone().into_iter();
        let parameters =
            parameters.filter_map(|(name, value)| Some((name, value_from_wire(Some(value)).ok()?)));
        let source =
            filter::FilterSource { expression: self.0.expression.clone(), parameters: parameters.collect() };
        Vec::from_iter(filter::Filter::compile(&source).err().map(|mistake| mistake.problem))
    }
}

/// What to find.
///
/// ```no_run
/// use client::{Client, Filter, Find, Value};
///
/// # async fn example(kv: Client, city: &str) -> Result<(), client::Error> {
/// let filter = Filter::new("city == $city and age >= 30").bind("city", &Value::string(city));
/// let mut next = Some(Find::prefix("user/").filter(filter));
/// while let Some(find) = next {
///     let page = kv.find(&find).await?;
///     page.documents.iter().for_each(|document| println!("{}", document.key));
///     next = page.next;
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug, PartialEq)]
pub struct Find(pub(crate) v1::FindRequest);

impl Find {
    /// All keys with this prefix, and their values.
    pub fn prefix(prefix: &str) -> Find {
        Find(v1::FindRequest { prefix: prefix.to_owned(), ..Default::default() })
    }

    /// Only the documents that match.
    pub fn filter(mut self, filter: Filter) -> Find {
        self.0.filter = Some(filter.0);
        self
    }

    /// A page has at most this many keys, and never more than 10,000. Default: 1000.
    pub fn limit(mut self, keys: u32) -> Find {
        self.0.limit = keys;
        self
    }

    /// Omits the values.
    pub fn keys_only(mut self) -> Find {
        self.0.keys_only = true;
        self
    }

    /// Reads a collection at `revision` instead of the current one.
    pub fn at(mut self, revision: u64) -> Find {
        self.0.revision = revision;
        self
    }
}

/// A key that was found.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Document {
    /// The key.
    pub key: String,
    /// The value, unless only keys were requested.
    pub value: Option<Value>,
    /// The version; in a collection, the revision that last modified the key.
    pub version: u64,
    /// The encoded size of the value.
    pub value_bytes: u64,
    /// The TTL of a plain key.
    pub ttl: Ttl,
    /// In a collection, the revision that created the key.
    pub created: u64,
    /// In a collection, the number of writes since then.
    pub puts: u32,
    /// In a collection, the ID of the attached lease, or 0.
    pub lease: i64,
}

impl Document {
    pub(crate) fn of(wire: v1::Document, endpoint: &str) -> Result<Document, Error> {
        let v1::Document { key, value, version, value_bytes, ttl_milliseconds, created, puts, lease } = wire;
        let (value, ttl) = (optional_value(value, endpoint)?, Ttl::of(ttl_milliseconds));
        Ok(Document { key, value, version, value_bytes, ttl, created, puts, lease })
    }
}

impl From<Document> for ListedKey {
    fn from(Document { key, version, value_bytes, ttl, .. }: Document) -> ListedKey {
        ListedKey { key, version, value_bytes, ttl }
    }
}

/// One page of matches.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct FindPage {
    /// The matches, in byte order. There may be none although more follow.
    pub documents: Vec<Document>,
    /// The find for the next page, if there is one.
    pub next: Option<Find>,
    /// The revision at which a collection was read. All pages have the same.
    pub revision: u64,
    /// Which indexes were used, and how many keys were read.
    pub plan: v1::FindPlan,
}

impl FindPage {
    pub(crate) fn of(answer: v1::FindResponse, find: &Find, endpoint: &str) -> Result<FindPage, Error> {
        let v1::FindResponse { documents, next_page: page, revision, plan, warnings: _ } = answer;
        let document = |document| Document::of(document, endpoint);
        let documents = documents.into_iter().map(document).collect::<Result<_, Error>>()?;
        let next = (!page.is_empty()).then(|| Find(v1::FindRequest { page, ..find.0.clone() }));
        Ok(FindPage { documents, next, revision, plan: plan.unwrap_or_default() })
    }
}

impl Client {
    /// Returns one page of the plain keys that match. The keys are not read at one instant, but a key that
    /// matches during the whole find is always returned.
    pub async fn find(&self, find: &Find) -> Result<FindPage, Error> {
        self.find_in("", find).await
    }

    /// An empty `collection` stands for the plain keys.
    pub(crate) async fn find_in(&self, collection: &str, find: &Find) -> Result<FindPage, Error> {
        let request = &v1::FindRequest { collection: collection.to_owned(), ..find.0.clone() };
        let call = |channel| async move { documents(channel).find(request.clone()).await };
        // Plain keys lie in all partitions, so any near node will do. `true` marks a read, which is safe to
        // repeat.
        let target = if collection.is_empty() { Target::Near } else { Target::Leader(collection) };
        let (answer, node) = self.run(target, true, call).await?;
        FindPage::of(answer.into_inner(), find, &node.address)
    }

    /// Defines an index, which the replicas then build in the background. Returns whether it existed already.
    pub async fn add_index(&self, index: &v1::Index) -> Result<bool, Error> {
        let request = v1::AddIndexRequest { index: Some(index.clone()) };
        Ok(self.call::<v1::AddIndexResponse>(ADD_INDEX, &request).await?.existed)
    }

    /// Removes an index. Returns whether it existed.
    pub async fn remove_index(&self, index: &v1::Index) -> Result<bool, Error> {
        let request = v1::RemoveIndexRequest { index: Some(index.clone()) };
        Ok(self.call::<v1::RemoveIndexResponse>(REMOVE_INDEX, &request).await?.existed)
    }

    /// Lists the ring's indexes.
    pub async fn indexes(&self) -> Result<Vec<v1::Index>, Error> {
        Ok(self
            .ask_any(|c| async move { documents(c).list_indexes(v1::ListIndexesRequest {}).await })
            .await?
            .indexes)
    }
}
