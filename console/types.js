// Writes src/responses.ts from what the Admin API's OpenAPI description is made of: the schemas of
// entities, and those of other responses. With --check, fails if it is outdated.
import { readFileSync, writeFileSync } from "node:fs";
import { format, resolveConfig } from "prettier";

const RESPONSES = "crates/admin/src/openapi/responses.json";
const SCHEMAS = "tests/golden/schemas";
const TARGET = "src/responses.ts";

/** The entities whose fields pages read: their type, and their file if it has another name. */
const ENTITIES = {
  acls: ["Acl"],
  ca_certificates: ["CaCertificate"],
  certificates: ["Certificate"],
  consumer_groups: ["ConsumerGroup"],
  consumers: ["Consumer"],
  keys: ["Key"],
  mcp_approvals: ["McpApproval"],
  plugins: ["Plugin"],
  routes: ["Route", "routes.expressions"],
  services: ["Service"],
  snis: ["Sni"],
  targets: ["Target"],
  upstreams: ["Upstream"],
  user_connections: ["UserConnection"],
  vaults: ["Vault"],
};

const read = (path) => JSON.parse(readFileSync(`../${path}`, "utf8"));
const { get, post, additions, schemas } = read(RESPONSES);

function comment({ description }) {
  return description ? `/** ${description} */\n` : "";
}

function typeOf(schema) {
  const { $ref, anyOf, type, items, properties, required = [], additionalProperties } = schema;
  if ($ref) return $ref.split("/").at(-1);
  if (anyOf) return [...new Set(anyOf.map(typeOf))].join(" | ");
  if (schema.enum) return schema.enum.map((value) => JSON.stringify(value)).join(" | ");
  if (Array.isArray(type)) return type.map((one) => typeOf({ ...schema, type: one })).join(" | ");
  if (type === "integer") return "number";
  if (type === "array") return `(${typeOf(items)})[]`;
  if (type !== "object") return type ?? "unknown";
  if (!properties) return `Record<string, ${typeOf(additionalProperties ?? {})}>`;
  const fields = Object.entries(properties).map(
    ([name, own]) => `${comment(own)}${name}${required.includes(name) ? "" : "?"}: ${typeOf(own)}`,
  );
  return `{\n${fields.join(";\n")}}`;
}

/** The JSON Schema of a field in Kong's format. Responses have all fields, if only as null. */
function schemaOf({ type, elements, values, fields }) {
  if (type === "foreign") return { $ref: "ForeignKey" };
  if (elements) return { type: "array", items: schemaOf(elements) };
  if (values) return { type: "object", additionalProperties: schemaOf(values) };
  if (!fields) return { type: { record: "object", any: "unknown" }[type] ?? type };
  const entries = fields.flatMap(Object.entries).map(([name, field]) => {
    const isSet = field.required || field.auto || field.abstract || field.default != null;
    return [name, isSet ? schemaOf(field) : { anyOf: [schemaOf(field), { type: "null" }] }];
  });
  const properties = Object.fromEntries(entries);
  return { type: "object", properties, required: Object.keys(properties) };
}

const names = {};
for (const [entity, [name, file = entity]] of Object.entries(ENTITIES)) {
  names[entity] = name;
  schemas[name] = schemaOf(read(`${SCHEMAS}/${file}.json`));
  Object.assign(schemas[name].properties, additions[entity]);
}

function table(name, description, types) {
  const entries = Object.entries(types).map(([path, type]) => `"${path}": ${type}`);
  return `/** ${description} */\nexport type ${name} = {\n${entries.join(";")}}`;
}

/** An entity of an unknown kind may have the fields and details of each known one, and others. */
const OF_ANY_KIND = `& Omit<Merged<Entities[keyof Entities]>, "details">
  & { details?: Merged<NonNullable<Merged<Entities[keyof Entities]>["details"]>> | null }
  & Record<string, unknown>`;

const parts = [
  `// Generated from ${RESPONSES} and ${SCHEMAS}/ by \`npm run types\`.`,
  'import type { Merged } from "./json";',
  table("Responses", "What GET returns, by path.", get),
  table("PostResponses", "What POST returns, by path.", post),
  table("Entities", "By collection.", names),
  ...Object.entries(schemas).map(([name, schema]) => {
    const type = typeOf(schema) + (name === "Entity" ? OF_ANY_KIND : "");
    return `${comment(schema)}export type ${name} = ${type};`;
  }),
];
const text = await format(parts.join("\n\n"), {
  ...(await resolveConfig(TARGET)),
  filepath: TARGET,
});
if (!process.argv.includes("--check")) writeFileSync(TARGET, text);
else if (readFileSync(TARGET, "utf8") !== text) {
  console.error(`${TARGET} is outdated: run \`npm run types\``);
  process.exitCode = 1;
}
