// Chromium, controlled as `Person` in chromium.py describes. Argument: the port.

import { createServer } from "node:http";
import { json } from "node:stream/consumers";
import { chromium, type Page } from "playwright-core";

type Command = { profile: string; open?: string; fill?: Record<string, string>; press?: string; close?: boolean };

const browser = await chromium.launch({ executablePath: process.env.CHROMIUM });
const pages = new Map<string, Page>();

async function execute({ profile, open, fill = {}, press, close }: Command): Promise<object> {
  const page = pages.get(profile) ?? (await browser.newPage());
  pages.set(profile, page);
  if (close) {
    pages.delete(profile);
    await page.close();
    return {};
  }

  for (const [name, value] of Object.entries(fill)) await page.locator(`input[name=${name}]`).fill(value);
  const [response] = await Promise.all([
    page.waitForNavigation(),
    open ? page.goto(open) : page.getByRole("button", { name: press, exact: true }).click(),
  ]);

  const [text, buttons] = [await page.innerText("body"), await page.getByRole("button").allInnerTexts()];
  return { url: page.url(), status: response?.status(), text, buttons };
}

createServer(async (request, response) => {
  try {
    response.end(JSON.stringify(await execute((await json(request)) as Command)));
  } catch (error) {
    response.writeHead(500).end(String(error));
  }
}).listen(Number(process.argv[2]), "127.0.0.1");
