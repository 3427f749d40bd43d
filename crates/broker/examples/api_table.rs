//! Regenerates the API table in `docs/reference/compatibility.md`: `cargo run -p milena-broker --example api_table`.

use std::path::Path;

use milena_broker::api_table;

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/reference/compatibility.md");
    let page = std::fs::read_to_string(&path)?;
    std::fs::write(&path, api_table::refresh(&page).ok_or("the page has no markers for the table")?)?;
    Ok(())
}
