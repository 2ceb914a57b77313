// An exported file makes an empty node serve and reject the same requests.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { createServer } from "node:http";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { certificate, close, downloaded, launch, open, program, start, test } from "./support.js";

test("an export has what its routes depend on, and secrets only if asked", async (t) => {
  const server = createServer((request, response) => response.end(request.headers.authorization));
  await once(server.listen(0, "127.0.0.1"), "listening");
  const [browser, node] = [await launch(), await start()];
  const folder = mkdtempSync(join(tmpdir(), "export-"));
  t.after(async () => {
    await browser.close();
    node.stop();
    server.close();
    rmSync(folder, { recursive: true });
  });

  const pair = certificate(["client.test"], 30, ["ec", "-pkeyopt", "ec_paramgen_curve:P-256"]);
  const { id } = await node.add("/certificates", pair);
  await node.add("/services", {
    name: "bank",
    url: "https://bank.test",
    client_certificate: { id },
  });
  await node.add("/vaults", { name: "env", prefix: "team" });
  for (const name of ["pool", "unused"]) await node.add("/upstreams", { name });
  await node.add("/upstreams/pool/targets", { target: `127.0.0.1:${server.address().port}` });
  await node.add("/services", { name: "shop", host: "pool" });

  // Guests may see the catalog, but not the orders. All other routes need a key.
  const guest = await node.add("/consumers", { username: "guest" });
  await node.add("/consumers/guest/acls", { group: "guests" });
  const forGuests = { name: "key-auth", config: { anonymous: guest.id } };
  const redis = { host: "127.0.0.1", password: "1234", username: "{vault://team/user}" };
  const plugins = {
    admin: [{ name: "rate-limiting", config: { minute: 100, redis } }],
    catalog: [
      forGuests,
      { name: "acl", config: { allow: ["guests"] } },
      { name: "request-transformer", config: { add: { headers: ["Authorization:s3cret"] } } },
    ],
    orders: [forGuests, { name: "request-termination", consumer: { id: guest.id } }],
  };
  await node.add("/plugins", { name: "key-auth" });
  for (const [name, own] of Object.entries(plugins)) {
    await node.add("/services/shop/routes", { name, paths: [`/${name}`] });
    await node.addAll(`/routes/${name}/plugins`, own);
  }

  async function assertServes({ proxy }) {
    const responses = await Promise.all(
      Object.keys(plugins).map((name) => fetch(`${proxy}/${name}`)),
    );
    assert.deepEqual(
      responses.map(({ status }) => status),
      [401, 200, 503],
    );
    assert.equal(await responses[1].text(), "s3cret");
  }
  await assertServes(node);

  const page = await open(browser, node, "/services");
  async function exported(button) {
    await page.getByRole("button", { name: "Export YAML" }).click();
    await page.getByText("Global plugins apply to all routes where the file is loaded").waitFor();
    return downloaded(page, button);
  }
  const [plain, whole] = [await exported(/^Export$/), await exported("Export with secrets")];
  await close(page);
  assert.doesNotMatch(plain, /s3cret|password: .?1234|PRIVATE KEY|unused/);

  const variables = {
    DECK_RATE_LIMITING_PASSWORD: "1234",
    DECK_REQUEST_TRANSFORMER_SECRET: "s3cret",
    [`DECK_${id.slice(0, 8).toUpperCase()}_KEY`]: pair.key,
  };
  for (const [text, env] of [
    [plain, variables],
    [whole, {}],
  ]) {
    const empty = await start();
    t.after(() => empty.stop());
    const file = join(folder, "services.yaml");
    writeFileSync(file, text);
    execFileSync(program, ["config", "sync", file, "--address", empty.admin], { env });

    await assertServes(empty);
    assert.equal((await empty.get(`/certificates/${id}`)).key, pair.key);
    assert.equal((await empty.get("/vaults/team")).name, "env");
  }
});
