/**
 * What the dashboard, tailmox-actions.service and a command that it has started say to each other
 * (docs/dev/decisions.md#commands-in-the-browser).
 */

import { z } from "zod";
import { isRunnable } from "./runnable.ts";

/** The socket's name in the reader's directory. */
export const RUNS_SOCKET = "actions";

/** It tells a command that the dashboard reads its output and answers its questions. */
export const BROWSER_VARIABLE = "TAILMOX_IN_BROWSER";

export const MOST_REQUEST_BYTES = 2_000;

export const runRequest = z.discriminatedUnion("kind", [
  z.object({ kind: z.literal("look") }),
  z.object({ kind: z.literal("start"), words: z.array(z.string()).refine(isRunnable) }),
  z.object({ kind: z.literal("answer"), question: z.string(), text: z.string().regex(/^\P{C}{0,40}$/u) }),
  z.object({ kind: z.literal("stop"), run: z.string() }),
]);
export type RunRequest = z.infer<typeof runRequest>;

/** One line of a command's output. It replaces an earlier one with the same ID, or removes that if it has no text. */
const row = z.object({
  id: z.number(),
  style: z.enum(["text", "heading", "step", "detail", "warning", "busy", "ok"]),
  text: z.string(),
});
export type Row = z.infer<typeof row>;

/** With `isTyped`, the owner has to type "yes". */
const question = z.object({ text: z.string(), isTyped: z.boolean() });

/** A line of JSON that the command prints. It reads each answer as a line of text. */
export const commandMessage = z.union([z.object({ row }), z.object({ question })]);
export type CommandMessage = z.infer<typeof commandMessage>;

/** The response to every request is the newest run, or null if there is none. */
export interface RunState {
  readonly id: string;
  readonly words: readonly string[];
  readonly rows: readonly Row[];
  /** The one that waits for its answer. Its ID is random, so an answer fits no other run or question. */
  readonly question: (z.infer<typeof question> & { readonly id: string }) | null;
  /** It is null while the command runs. */
  readonly exitCode: number | null;
}
