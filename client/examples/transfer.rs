//! Moves 10 from one key to another in a transaction:
//! `cargo run -p kvnode-client --example transfer [HOST:PORT]`

use client::{Client, Data, Error, Value};

#[tokio::main]
async fn main() -> Result<(), Error> {
    let endpoint = std::env::args().nth(1).unwrap_or_else(|| "127.0.0.1:8000".to_owned());
    let kv = Client::connect([endpoint]).await?;
    kv.put("savings", Value::int(100)).await?;
    kv.put("cash", Value::int(0)).await?;
    // If another client changes either key concurrently, nothing is committed and the closure is retried.
    kv.transaction(|tx| async move {
        tx.add_on_number("savings", &Value::int(-10)).await?;
        tx.add_on_number("cash", &Value::int(10)).await
    })
    .await?;
    for key in ["savings", "cash"] {
        if let Some(Data::Int(amount)) = kv.get(key).await?.map(|entry| entry.value.decode()) {
            println!("{key}: {amount}");
        }
    }
    Ok(())
}
