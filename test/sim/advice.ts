import type { SimNode, World } from "./world.ts";

/**
 * Does what an advice such as `on pve1 (a note): pct stop 100 && pct move-volume 100 mp0 local-lvm (a note)` says, and
 * throws the `Exit` of the first command that fails. The commands end at a parenthesis or with their sentence. `on` is the
 * node for an advice that consists only of commands.
 */
export async function runAdvice(world: World, advice: string, on?: string): Promise<void> {
  const found = /\b[Oo]n (pve\d+)(?: \(.*?\))?:\s+(.*)/s.exec(advice);
  const name = found?.[1] ?? on;
  if (name === undefined) throw new Error(`the advice names no node: ${advice}`);
  const node = world.node(name);
  for (const words of commandsIn(found?.[2] ?? advice)) await run(node, words);
}

function commandsIn(line: string): string[][] {
  const commands: string[][] = [[]];
  for (const [word] of line.matchAll(/(?:'[^']*'|"[^"]*"|\\.|[^\s;'"\\])+|;/g)) {
    if (word.startsWith("(")) break;
    const unquoted = word.replace(/[.,]$/, "").replace(/'([^']*)'|"([^"]*)"|\\(.)/g, "$1$2$3");
    if (word === "&&" || word === ";") commands.push([]);
    else commands.at(-1)?.push(unquoted);
    if (/[.,]$/.test(word)) break;
  }
  return commands.filter((words) => words.length > 0);
}

async function run(node: SimNode, words: readonly string[]): Promise<void> {
  const path = words.at(-1) ?? "";
  if (words[0] === "echo" && words.at(-2) === ">>")
    node.write(path, `${node.read(path) ?? ""}${words.slice(1, -2).join(" ")}\n`);
  else await node.world.exec(node, node.system, words);
}
