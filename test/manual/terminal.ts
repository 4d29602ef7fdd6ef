/** Runs a command on a pseudo-terminal as an administrator would, and returns what remains on the screen. */

// biome-ignore lint/suspicious/noControlCharactersInRegex: an escape sequence begins with one.
const TOKEN = /\x1b\[([\d;?]*)([A-Za-z])|./gsu;

/** Applies the cursor movements and erasures with which tailmox draws progress and questions. Colours are dropped. */
export function renderScreen(raw: string): string[] {
  const rows: string[][] = [];
  let [row, column] = [0, 0];
  for (const [token, argument, code] of raw.matchAll(TOKEN)) {
    while (rows.length <= row) rows.push([]);
    const cells = rows[row] ?? [];
    const count = Number(argument) || 1;
    if (token === "\r") column = 0;
    else if (token === "\n") row += 1;
    else if (code === undefined) cells[column++] = token;
    else if (code === "A") row = Math.max(0, row - count);
    else if (code === "B") row += count;
    else if (code === "D") column = Math.max(0, column - count);
    else if (code === "G") column = count - 1;
    else if (code === "K") cells.splice(argument === "2" ? 0 : column);
    else if (code === "J") {
      cells.splice(column);
      rows.splice(row + 1);
    }
  }
  const lines = rows.map((cells) =>
    Array.from(cells, (cell) => cell ?? " ")
      .join("")
      .trimEnd(),
  );
  return lines.slice(0, lines.findLastIndex((line) => line !== "") + 1);
}

/** The question that is waiting for an answer, with its choices. @clack/prompts draws it between these two marks. */
export function openQuestion(screen: readonly string[]): { row: number; text: string } | undefined {
  const last = screen.at(-1) ?? "";
  // SSH's question about a host key, and a request to paste, are plain lines.
  if (/(?:\[fingerprint\]\)\?|Ctrl-D\.)$/.test(last)) return { row: screen.length - 1, text: last };
  const row = screen.findLastIndex((line) => line.startsWith("◆"));
  return row === -1 || last !== "└" ? undefined : { row, text: screen.slice(row).join("\n") };
}

export interface Session {
  readonly status: number;
  readonly screen: readonly string[];
}

/** `enter` is the argv that leads into a host, and `answer` returns the keys to type for a question. */
export async function runOnTerminal(
  enter: readonly string[],
  typed: string,
  answer: (question: string, screen: readonly string[]) => string | Promise<string>,
): Promise<Session> {
  // The screen is tall enough that nothing scrolls and no pager waits for a key.
  const shell = 'stty rows 2000 cols 80; eval "$TYPED"';
  const child = Bun.spawn(
    [
      ...[...enter, "env", "TERM=xterm", "PAGER=cat", `TYPED=${typed}`, "timeout", "--kill-after=2", "1800"],
      ...["script", "--quiet", "--return", "--flush", "--command", shell, "/dev/null"],
    ],
    { stdin: "pipe", stdout: "pipe", stderr: "inherit" },
  );
  const decoder = new TextDecoder();
  let raw = "";
  let answeredRow = -1;
  for await (const chunk of child.stdout) {
    raw += decoder.decode(chunk, { stream: true });
    const screen = renderScreen(raw);
    const question = openQuestion(screen);
    if (!question || question.row === answeredRow) continue;
    answeredRow = question.row;
    await child.stdin.write(await answer(question.text, screen));
    await child.stdin.flush();
  }
  return { status: await child.exited, screen: renderScreen(raw) };
}
