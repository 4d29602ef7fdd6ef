/** The questions of `tailmox setup` on a terminal. */

import { UserError } from "../errors.ts";
import { counted } from "../format.ts";
import { clock } from "../host/clock.ts";
import { redact } from "../host/log.ts";
import type { Guide } from "../host/ui.ts";
import type { Prompt, Watch } from "./prompt.ts";

export function guideOnTerminal(watch: Watch): Guide {
  const ask = async <T>(question: string, prompt: Prompt<T>) => {
    const prompts = await import("@clack/prompts");
    const answer = await watch(question, async () => {
      await discardTypedAhead();
      return { value: await prompt(prompts, redact(question)) };
    });
    if (!answer || typeof answer.value === "symbol") throw stopped();
    return answer.value;
  };
  const pick: Guide["pick"] = async (question, labels) => {
    const options = labels.map(([, label], value) => ({ value, label }));
    const chosen = labels[await ask<number>(question, ({ select }, message) => select({ message, options }))];
    if (!chosen) throw stopped();
    return chosen[0];
  };
  const text: Guide["text"] = async (question, { byDefault = "", whyNot }) => {
    const answerOf = (typed: string | undefined) => typed?.trim() || byDefault;
    const rules = {
      placeholder: byDefault,
      defaultValue: byDefault,
      validate: (typed?: string) => whyNot(answerOf(typed)),
    };
    return answerOf(await ask<string>(question, (prompts, message) => prompts.text({ message, ...rules })));
  };
  return {
    pick,
    text,
    pickMany(question, labels, selected) {
      // The chosen labels are repeated in one paragraph afterwards. Hints are not, but an unselected line hides its hint.
      const options = labels.map(([value, hint]) =>
        selected.includes(value) ? { value, hint } : { value, label: `${value} (${hint})` },
      );
      return ask<string[]>(question, ({ multiselect }, message) =>
        multiselect({ message, options, initialValues: [...selected], required: false }),
      );
    },
    goOn: (question) =>
      ask<boolean>(question, ({ confirm }, message) => confirm({ message, initialValue: true })),
    typedYes: async (question) => (await text(question, { whyNot: () => undefined })) === "yes",
    choose: (question, from) =>
      pick(
        question,
        from.map((one) => [one, one] as const),
      ),
    password: async (question) =>
      (await ask<string>(question, ({ password }, message) => password({ message }))) || undefined,
    paste: (what) => ask<string>(`Paste ${what}, then press Ctrl-D.`, (_, message) => readPasted(message)),
  };
}

const [CTRL_C, CTRL_D] = ["\x03", "\x04"];

/** Reads in raw mode, because a real end of the input would be final, and there are more questions. */
async function readPasted(request: string): Promise<string | symbol> {
  const { stdin, stdout } = process;
  const { promise, resolve } = Promise.withResolvers<string | symbol>();
  const decoder = new TextDecoder();
  let typed = "";
  const onData = (chunk: Uint8Array | string) => {
    typed += typeof chunk === "string" ? chunk : decoder.decode(chunk, { stream: true });
    const [text = "", rest] = typed.replace(/\r\n?/g, "\n").split(CTRL_D);
    stdout.write(`\r${counted(text.trimEnd().split("\n").length, "line")} received`);
    if (text.includes(CTRL_C)) resolve(Symbol("cancelled"));
    else if (rest !== undefined) resolve(text);
  };
  stdin.setRawMode(true).on("data", onData).resume();
  stdout.write(`${request}\n`);
  const answer = await promise;
  stdin.off("data", onData).pause().setRawMode(false);
  stdout.write("\n");
  return answer;
}

/** Enter confirms a plan, so one that was pressed during a long step must not reach the next question. */
async function discardTypedAhead(): Promise<void> {
  const { stdin } = process;
  const discard = () => undefined;
  stdin.setRawMode(true).on("data", discard).resume();
  await clock.sleep(50);
  stdin.off("data", discard).pause().setRawMode(false);
}

function stopped(): UserError {
  return new UserError("E_INTERRUPTED", "setup was stopped at a question", {
    likely: "Ctrl-C or a closed terminal; the steps marked ok above are complete",
    fix: "to continue from here, run: tailmox setup",
  });
}
