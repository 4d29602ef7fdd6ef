import { expect, test } from "bun:test";
import { type Block, excerpt, parsePage, rewritePage } from "../../manual/blocks.ts";

const PAGE = `# Title
<!-- lab: pve1 boots -->
1. A step:

   <!-- lab: exit 4 -->
   \`\`\`console
   root@pve1:~# tailmox status
   old

     indented
   root@pve2:~# qm list
   \`\`\`

\`\`\`sh
root@pve1:~# not run
<!-- lab: not an action -->
\`\`\`

\`\`\`console
root@witness:~# tailscale ip -4
\`\`\`
`;

const blocksOf = (text: string) => parsePage(text).filter((step): step is Block => step.kind === "block");

test("finds actions and console blocks in order, and ignores other code blocks", () => {
  expect(parsePage(PAGE)).toMatchObject([
    { kind: "action", line: 2, name: "pve1 boots" },
    {
      line: 6,
      commands: [
        { host: "pve1", typed: "tailmox status", output: ["old", "", "  indented"] },
        { host: "pve2", typed: "qm list", output: [] },
      ],
    },
    { line: 19, commands: [{ host: "witness", typed: "tailscale ip -4", output: [] }] },
  ]);
});

test("an expected exit status applies to the next block only", () => {
  expect(blocksOf(PAGE).map(({ status }) => status)).toEqual([4, 0]);
});

test("writing back what was read changes nothing", () => {
  expect(rewritePage(PAGE, blocksOf(PAGE))).toBe(PAGE);
});

test("new output replaces the old, with the indentation of its block", () => {
  const blocks = blocksOf(PAGE).map((block) => ({
    ...block,
    commands: block.commands.map((command) => ({ ...command, output: [command.host, "", "ok"] })),
  }));

  expect(rewritePage(PAGE, blocks)).toBe(
    PAGE.replace("   old\n\n     indented\n", "   pve1\n\n   ok\n")
      .replace("qm list\n", "$&   pve2\n\n   ok\n")
      .replace("ip -4\n", "$&witness\n\nok\n"),
  );
});

test.each([
  ["```console\n$ tailmox status\n```", "line 1: a console block must begin with a prompt"],
  ["text\n```console\nroot@pve1:~# tailmox status\n", "line 2: the code block is never closed"],
])("refuses %j", (text, message) => {
  expect(() => parsePage(text)).toThrow(message);
});

test("an excerpt begins at the last line that fits, and only the next block is cut", () => {
  const [first, second] = blocksOf(PAGE.replace("exit 4", "from The end"));
  expect([first?.from, second?.from]).toEqual(["The end", undefined]);
  expect(excerpt(["The end?", "no", "The end.", "yes"], { from: first?.from, withQuestions: false })).toEqual(
    ["[...]", "The end.", "yes"],
  );
  expect(() => excerpt(["no"], { from: first?.from, withQuestions: false })).toThrow("The end");
});

test("an excerpt can keep the questions before it, and a block can name its host", () => {
  const comments = ["on second", "with questions", "from Done"]
    .map((one) => `<!-- lab: ${one} -->\n`)
    .join("");
  const [block] = blocksOf(`${comments}\`\`\`console\nroot@pve:~# tailmox setup\n\`\`\``);
  const output = ["Plan for pve", "  1. a step", "│", "◇  Continue?", "│  Yes", "  1 of 1  ok", "Done."];

  expect(block?.on).toBe("second");
  expect(block && excerpt(output, block)).toEqual([
    "[...]",
    "Plan for pve",
    "◇  Continue?",
    "│  Yes",
    "[...]",
    "Done.",
  ]);
});
