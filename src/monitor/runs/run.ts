/** One command that the dashboard has started. The process that shows a plan is the one that executes it. */

import { randomUUID } from "node:crypto";
import { createInterface } from "node:readline";
import { Readable } from "node:stream";
import { isWarning, withoutMark } from "../../format.ts";
import { clock } from "../../host/clock.ts";
import type { StreamingProcess } from "../../host/host.ts";
import { parseJson } from "../../host/json.ts";
import { commandMessage, type Row, type RunState } from "./protocol.ts";

/** A question that stays open keeps all other commands from this node, and its plan grows old. */
export const ANSWER_MS = 5 * 60_000;

export interface Run {
  readonly state: RunState;
  /** Returns false unless that question is the open one. */
  answer(question: string, text: string): boolean;
  /** Stops the command after its present step. */
  stop(): void;
}

export function followRun(words: readonly string[], command: StreamingProcess): Run {
  const id = randomUUID();
  const rows = new Map<number, Row>();
  let question: RunState["question"] = null;
  let exitCode: number | null = null;
  let isStopping = false;
  let cancelTimeout = () => {};

  // The command's own rows have positive IDs.
  const addLine = (line: string) => {
    const text = line.trim();
    const style = isWarning(text) ? "warning" : "text";
    if (text !== "") rows.set(-rows.size - 1, { id: -rows.size - 1, style, text: withoutMark(text).trim() });
  };
  const answer = (text: string) => {
    cancelTimeout();
    question = null;
    void command.write(Buffer.from(`${text}\n`));
  };
  const read = async () => {
    for await (const line of createInterface(Readable.from(command.output))) {
      const message = commandMessage.safeParse(parseJson(line)).data;
      if (!message) addLine(line);
      else if ("row" in message) rows.set(message.row.id, message.row);
      else {
        question = { ...message.question, id: randomUUID() };
        cancelTimeout = clock.after(ANSWER_MS, () => {
          addLine(`Nobody has answered within ${ANSWER_MS / 60_000} minutes, which counts as No.`);
          answer("no");
        });
      }
    }
  };
  void Promise.all([command.ended, read()]).then(([ended]) => {
    cancelTimeout();
    question = null;
    for (const line of ended.stderr.split("\n")) addLine(line);
    exitCode = ended.exitCode ?? 1;
  });

  return {
    get state() {
      return { id, words, rows: [...rows.values()].filter(({ text }) => text !== ""), question, exitCode };
    },
    answer(asked, text) {
      if (asked !== question?.id) return false;
      answer(text);
      return true;
    },
    stop() {
      // A second signal would leave the step unfinished.
      if (!isStopping) command.kill();
      isStopping = true;
    },
  };
}
