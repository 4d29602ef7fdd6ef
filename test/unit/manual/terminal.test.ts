import { expect, test } from "bun:test";
import { join } from "node:path";
import { projectDir } from "../../../lab/paths.ts";
import { openQuestion, renderScreen, runOnTerminal } from "../../manual/terminal.ts";

test.each([
  ["a progress line", "one\r\n.. working hard\r\x1b[2Kdone\r\n\r\n", ["one", "done"]],
  ["several progress lines", "a ..\r\nb ..\r\nc ..\r\x1b[2A\x1b[Ja ok\r\n", ["a ok"]],
  ["colours and a hidden cursor", "\x1b[?25l\x1b[32mok\x1b[39m  ", ["ok"]],
  ["a line that is drawn again", "a\r\nb\r\nc\x1b[999D\x1b[2A\x1b[1B\x1b[2K\x1b[GB", ["a", "B", "c"]],
])("the screen after %s", (_, raw, screen) => {
  expect(renderScreen(raw)).toEqual(screen);
});

test("a question is open only once it has been drawn completely, and until it is answered", () => {
  expect(openQuestion(["Plan", "◆  Continue?"])).toBeUndefined();
  expect(openQuestion(["Plan", "◆  Continue?", "└"])).toEqual({ row: 1, text: "◆  Continue?\n└" });
  expect(openQuestion(["Plan", "◇  Continue?", "│  Yes"])).toBeUndefined();
});

test("answers tailmox's questions once each, and returns the exit status and no password", async () => {
  const program = `import { askOnTerminal } from "${join(projectDir, "src/cli/prompt.ts")}";
    const ask = askOnTerminal();
    const answers = [await ask.goOn("First?"), await ask.typedYes("Second?"), await ask.password("Third?")];
    process.exit(answers.join() === "true,true,hunter2" ? 7 : 1);`;
  const keys = ["y", "yes\r", "hunter2\r"];

  const { status, screen } = await runOnTerminal(
    ["env", `BUN=${process.execPath}`, `PROGRAM=${program}`],
    '"$BUN" --eval "$PROGRAM"',
    () => keys.shift() ?? "\x03",
  );

  expect(status).toBe(7);
  expect(screen.filter((line) => line !== "│")).toEqual([
    ...["◇  First?", "│  Yes", "◇  Second?", "│  yes"],
    ...["◇  Third?", "│  ▪▪▪▪▪▪▪"],
  ]);
});
