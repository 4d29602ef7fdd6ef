/** The output and the questions of a command that the dashboard has started (src/monitor/runs/protocol.ts). */

import { createInterface } from "node:readline";
import { isWarning, stopWrapping, withoutMark } from "../format.ts";
import { plain, redact } from "../host/log.ts";
import { linesBelow, linesOf } from "../host/plan.ts";
import type { Ask, Phase, ShownStep } from "../host/ui.ts";
import { BROWSER_VARIABLE, type CommandMessage, type Row } from "../monitor/runs/protocol.ts";
import type { Watch } from "./prompt.ts";
import { makeScreen, NOWHERE, type Output, type Screen } from "./screen.ts";

interface Browser {
  screen(transcript: Output): Screen;
  ask(watch: Watch): Ask;
}

/** Returns undefined unless the dashboard has started this process. */
export function openBrowser(output: Output): Browser | undefined {
  if (process.env[BROWSER_VARIABLE] !== "1") return undefined;
  // A hookscript may run tailmox too.
  delete process.env[BROWSER_VARIABLE];
  stopWrapping();
  const send = (message: CommandMessage) => void output.write(`${JSON.stringify(message)}\n`);
  return {
    screen: (transcript) => browserScreen(send, makeScreen(NOWHERE, transcript)),
    ask(watch) {
      const answers = createInterface(process.stdin)[Symbol.asyncIterator]();
      const confirm = (isTyped: boolean) => async (question: string) => {
        send({ question: { text: plain(redact(question)), isTyped } });
        return (await watch(question, () => answers.next()))?.value === "yes";
      };
      const none = async () => undefined;
      return { goOn: confirm(false), typedYes: confirm(true), choose: none, password: none };
    },
  };
}

/** Sends everything as rows, which the page fits to its width, and passes it on to `rest`. */
function browserScreen(send: (message: CommandMessage) => void, rest: Screen): Screen {
  let lastId = 0;
  const busy = new Map<number, string>();
  const show = (style: Row["style"], text: string, id = ++lastId) => {
    if (style === "busy") busy.set(id, text);
    else busy.delete(id);
    send({ row: { id, style, text: plain(redact(text)).trim() } });
    return id;
  };
  const showLines = (lines: readonly string[], style: Row["style"] = "text") => {
    for (const line of lines) show(isWarning(line) ? "warning" : style, withoutMark(line));
  };
  const follow = (name: string, status: string, shown: ShownStep): ShownStep => {
    const id = show("busy", `${name}: ${status}`);
    return {
      update(message) {
        if (busy.has(id)) show("busy", `${name}: ${message}`, id);
        shown.update(message);
      },
      ok(message, isQuiet) {
        show("ok", isQuiet ? "" : `${name}: ${message}`, id);
        shown.ok(message, isQuiet);
      },
      warn(message) {
        show("warning", `${name}: ${message}`, id);
        shown.warn(message);
      },
    };
  };
  const followPhase = (name: string, status: string, shown: Phase): Phase => {
    const followed = follow(name, status, shown);
    return { ...followed, absent: followed.ok, pause: shown.pause };
  };
  return {
    phase: (name, status) => followPhase(name, status, rest.phase(name, status)),
    together: (names, status) =>
      rest.together(names, status).map((shown, index) => followPhase(names[index] ?? "", status, shown)),
    step: (count, name, usually) => follow(`${count}, ${name}`, usually, rest.step(count, name, usually)),
    plan(plan) {
      show("heading", plan.title);
      showLines(plan.lead ?? []);
      for (const [index, { title, why, losses = [] }] of plan.steps.entries()) {
        show("step", `${index + 1}. ${title}`);
        showLines([why ?? "", ...linesOf(losses)], "detail");
      }
      showLines(linesBelow(plan));
      rest.plan(plan);
    },
    note(...lines) {
      showLines(lines, "detail");
      rest.note(...lines);
    },
    say(line) {
      showLines([line]);
      rest.say(line);
    },
    visit(message, url, isSecret) {
      showLines([`${message}: ${url}`]);
      rest.visit(message, url, isSecret);
    },
    fail() {
      for (const [id, text] of busy) show("warning", text, id);
      rest.fail();
    },
  };
}
