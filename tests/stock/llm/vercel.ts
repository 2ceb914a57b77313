// An agent of the Vercel AI SDK with one tool. Prints its last text. Arguments: the base URL, the key, the API and the model.

import { createAnthropic } from "@ai-sdk/anthropic";
import { createOpenAI } from "@ai-sdk/openai";
import { type LanguageModel, stepCountIs, streamText, tool } from "ai";
import { readFile } from "node:fs/promises";
import { z } from "zod";

const [baseURL, apiKey, api, name] = process.argv.slice(2);
const models: Record<string, () => LanguageModel> = {
  responses: () => createOpenAI({ baseURL, apiKey })(name),
  chat: () => createOpenAI({ baseURL, apiKey }).chat(name),
  messages: () => createAnthropic({ baseURL, apiKey })(name),
};

const read_note = tool({
  description: "Reads a note.",
  inputSchema: z.object({ name: z.string() }),
  execute: (input) => readFile(input.name, "utf8"),
});

const result = streamText({ model: models[api](), prompt: "Read the note.", tools: { read_note }, stopWhen: stepCountIs(3) });
console.log(await result.text);
