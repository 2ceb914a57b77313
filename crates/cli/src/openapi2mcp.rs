//! `config openapi2mcp`: writes MCP tools for an OpenAPI description.

use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::{anyhow, ensure};
use schema::{Object, json};
use troop_mcp::ai_mcp_proxy::openapi::{ConversionOptions, convert};
use troop_runtime::services::printable::one_line;

use super::args::NodeLocation;
use super::{CommandResult, config, print_error, settings_without_secrets};

#[derive(Clone, Debug, clap::Args)]
pub struct OpenApiOptions {
    /// The description, in JSON or YAML.
    file: PathBuf,
    /// File to write: JSON if its name ends in .json, otherwise YAML. - is standard output.
    #[arg(short, long, value_name = "FILE", default_value = "-")]
    output: PathBuf,
    /// The API's base URL. By default, the description's first server.
    #[arg(long)]
    url: Option<String>,
    /// The service's name. By default, it is made from the description's title.
    #[arg(long)]
    name: Option<String>,
    /// The path for MCP clients. By default, /NAME-mcp.
    #[arg(long)]
    path: Option<String>,
    /// Only operations with one of these tags, separated by commas.
    #[arg(long, value_delimiter = ',')]
    tags: Vec<String>,
    /// Only operations with one of these methods.
    #[arg(long, value_delimiter = ',')]
    methods: Vec<String>,
    /// Only operations with one of these IDs or tool names.
    #[arg(long, value_delimiter = ',')]
    operations: Vec<String>,
}

pub fn run(options: &OpenApiOptions) -> CommandResult {
    config::must_not_exist(&options.output)?;
    let text = troop_base::text_file::read(&options.file)
        .map_err(|error| anyhow!("could not read {}: {error}", options.file.display()))?;
    let chosen = ConversionOptions {
        name: options.name.clone(),
        url: options.url.clone(),
        path: options.path.clone(),
        tags: options.tags.clone(),
        methods: options.methods.clone(),
        operations: options.operations.clone(),
    };
    let conversion = convert(&text, &chosen)?;
    ensure!(
        conversion.service["url"].is_string(),
        "the description has no absolute server URL; give the API's base URL with --url"
    );

    for note in conversion.notes() {
        print_error(&one_line(&note));
    }
    ensure!(conversion.tool_count() > 0, "there is no tool to write");

    let document = Object::from_iter([
        ("_format_version".to_owned(), json!("3.0")),
        ("services".to_owned(), json!([conversion.service])),
    ]);
    let text = match config::is_json(&options.output) {
        true => config::json_text(&document.into()),
        false => troop_declarative::yaml(&document),
    };

    // The name, URL and path are only checked here, by the rules for any file.
    let schemas = config::all_schemas(&settings_without_secrets(&NodeLocation::default())?);
    troop_declarative::parse(&text, &schemas.context())
        .map_err(|error| anyhow!(error.listing()))?;
    config::write(&options.output, &text)?;
    print_error("The route has no authentication yet. Add a plugin such as key-auth.");
    Ok(ExitCode::SUCCESS)
}
