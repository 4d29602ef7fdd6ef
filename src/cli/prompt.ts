import { redact } from "../host/log.ts";
import type { Ask } from "../host/ui.ts";
import type { Output } from "./screen.ts";

/** Returns undefined if there is no terminal to ask on. */
export function askOnTerminal(): Ask | undefined {
  if (!process.stdin.isTTY || !process.stdout.isTTY) return undefined;
  return {
    async goOn(question) {
      const { confirm } = await import("@clack/prompts");
      return (await confirm({ message: redact(question), initialValue: false })) === true;
    },
    async typedYes(question) {
      const { text } = await import("@clack/prompts");
      return (await text({ message: redact(question) })) === "yes";
    },
    async choose(question, from) {
      const { select } = await import("@clack/prompts");
      const answer = await select({ message: redact(question), options: from.map((value) => ({ value })) });
      return typeof answer === "string" ? answer : undefined;
    },
    async password(question) {
      const { password } = await import("@clack/prompts");
      const answer = await password({ message: redact(question) });
      return typeof answer === "string" && answer !== "" ? answer : undefined;
    },
  };
}

/** The terminal on which a run was started, which may be closed at any time. */
interface Terminal {
  readonly isGone: boolean;
  /** Wraps a stream so that output is dropped once the terminal is gone. */
  output(stream: NodeJS.WriteStream): Output;
  /**
   * Wraps the prompts so that each is passed to `onQuestion` first, and is answered with No once the terminal is gone.
   */
  asking(ask: Ask | undefined, onQuestion: (question: string) => void): Ask | undefined;
  /** Returns undefined once the terminal is gone. */
  unlessGone<T>(ask: () => Promise<T>): Promise<T | undefined>;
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
    if (isGone && /setRawMode|EIO|EPIPE/.test(error.message)) return;
    // Any other error ends the process, as it would without this handler.
    console.error(error);
    process.exit(1);
  });
  const unlessGone = <T>(ask: () => Promise<T>) => {
    process.stdin.off("end", hangUp).once("end", hangUp);
    return Promise.race([ask(), gone.then(() => undefined)]);
  };
  const orNo =
    <T>(no: T, ask: (question: string) => Promise<T>, onQuestion: (question: string) => void) =>
    async (question: string) => {
      onQuestion(question);
      return (await unlessGone(() => ask(question))) ?? no;
    };
  return {
    unlessGone,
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
    asking: (ask, onQuestion) =>
      ask && {
        goOn: orNo(false, ask.goOn, onQuestion),
        typedYes: orNo(false, ask.typedYes, onQuestion),
        choose: (question, from) =>
          orNo<string | undefined>(undefined, (asked) => ask.choose(asked, from), onQuestion)(question),
        password: orNo<string | undefined>(undefined, ask.password, onQuestion),
      },
  };
}
