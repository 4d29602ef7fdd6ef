import { redact } from "../host/log.ts";
import type { Ask } from "../host/ui.ts";
import type { Output } from "./screen.ts";

/** Runs a prompt, and returns undefined if the terminal is closed meanwhile. */
export type Watch = <T>(question: string, ask: () => Promise<T>) => Promise<T | undefined>;

/** A question in terms of the library, which returns a symbol if the user cancels it. */
export type Prompt<T> = (prompts: typeof import("@clack/prompts"), message: string) => Promise<T | symbol>;

/** Returns undefined if there is no terminal to ask on. A question that gets no answer is answered with No. */
export function askOnTerminal(watch: Watch = (_, ask) => ask()): Ask | undefined {
  if (!process.stdin.isTTY || !process.stdout.isTTY) return undefined;
  const ask = async <T>(question: string, prompt: Prompt<T>) => {
    const answer = await watch(question, async () =>
      prompt(await import("@clack/prompts"), redact(question)),
    );
    return typeof answer === "symbol" ? undefined : answer;
  };
  return {
    goOn: async (question) =>
      (await ask<boolean>(question, ({ confirm }, message) => confirm({ message, initialValue: false }))) ===
      true,
    typedYes: async (question) =>
      (await ask<string>(question, ({ text }, message) => text({ message }))) === "yes",
    choose(question, from) {
      const options = from.map((value) => ({ value }));
      return ask<string>(question, ({ select }, message) => select({ message, options }));
    },
    password: async (question) =>
      (await ask<string>(question, ({ password }, message) => password({ message }))) || undefined,
  };
}

/** The terminal on which a run was started, which may be closed at any time. */
interface Terminal {
  readonly isGone: boolean;
  /** Wraps a stream so that output is dropped once the terminal is gone. */
  output(stream: NodeJS.WriteStream): Output;
  /** Passes each question to `onQuestion`, and stops waiting for its answer once the terminal is gone. */
  watch(onQuestion: (question: string) => void): Watch;
}

/**
 * Detects a closed terminal by SIGHUP, the end of the input or a write error. With Bun 1.4.5, an open prompt then never
 * returns, and its library throws when it tries to restore the terminal's mode.
 */
export function watchTerminal(): Terminal {
  let isGone = false;
  const { promise: gone, resolve } = Promise.withResolvers<void>();
  const hangUp = () => {
    isGone = true;
    resolve();
  };
  process.on("SIGHUP", hangUp);
  for (const stream of [process.stdout, process.stderr]) stream.on("error", hangUp);
  process.on("uncaughtException", (error) => {
    if (isGone && /setRawMode|EIO|EPIPE/.test(String(error))) return;
    // Any other error ends the process, as it would without this handler.
    console.error(error);
    process.exit(1);
  });
  return {
    watch: (onQuestion) => (question, ask) => {
      onQuestion(question);
      process.stdin.off("end", hangUp).once("end", hangUp);
      return Promise.race([ask(), gone.then(() => undefined)]);
    },
    get isGone() {
      return isGone;
    },
    output: (stream) => ({
      isTTY: stream.isTTY,
      get columns() {
        return stream.columns;
      },
      write: (text) => !isGone && stream.write(text),
    }),
  };
}
