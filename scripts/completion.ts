import { z } from "zod";
import type { Command, CommandGroup, Flag } from "../src/cli/command.ts";
import { TOPICS } from "../src/commands/help-pages.ts";
import { COMMANDS } from "../src/program.ts";

/** What a shell can offer after `tailmox PATH`. */
interface Completions {
  /** Such as "tailnet policy"; "" is tailmox itself. */
  readonly path: string;
  readonly words: readonly Word[];
  readonly flags: readonly (Word & { readonly value: Value })[];
  readonly more?: "files" | "members" | undefined;
}
type Word = { readonly name: string; readonly help: string };
/** The value of a flag: none, a file, any text, or one of a list. */
type Value = "none" | "file" | "any" | readonly string[];

const places: readonly Completions[] = [
  placeOf("", {
    name: "tailmox",
    summary: "",
    help: "",
    commands: Object.values(COMMANDS).flat(),
    // `tailmox` alone is `tailmox up`.
    usual: "up",
  }),
  ...Object.values(COMMANDS)
    .flat()
    .flatMap((command) => placesOf(command.name, command)),
];

function placesOf(path: string, command: Command | CommandGroup): Completions[] {
  const below = "commands" in command ? command.commands : [];
  return [placeOf(path, command), ...below.flatMap((one) => placesOf(`${path} ${one.name}`, one))];
}

function placeOf(path: string, command: Command | CommandGroup): Completions {
  if ("commands" in command) {
    const usual = command.commands.find(({ name }) => name === command.usual);
    const { flags } = usual ? placeOf(path, usual) : { flags: [] };
    return { path, words: command.commands.map(wordOf), flags };
  }
  const flags = Object.values(command.flags)
    .filter(([, help]) => help !== "")
    .map((flag) => ({ name: flag[0].split(" ")[0] ?? "", help: flag[1], value: valueWords(flag) }));
  const topics = Object.keys(TOPICS).map((name) => ({ name, help: "manual page" }));
  return {
    path,
    words: path === "help" ? topics : [],
    flags: [...flags, { name: "--help", help: "print the help", value: "none" }],
    more: command.args === "[FILE]" ? "files" : path === "remove" ? "members" : undefined,
  };
}

function wordOf({ name, summary }: Command | CommandGroup): Word {
  return { name, help: summary };
}

function valueWords([words, , takes, risks]: Flag): Value {
  if (risks) return risks.map(({ name }) => name);
  if (takes === undefined) return "none";
  const known = choicesOf(takes);
  if (known.length > 0) return known;
  return /<(?:FILE|DIR)>/.test(words) ? "file" : "any";
}

/** The values that a schema accepts, if it is an enumeration. */
function choicesOf(takes: unknown): readonly string[] {
  if (takes instanceof z.ZodEnum) return takes.options.map(String);
  if (takes instanceof z.ZodLiteral) return [...takes.values].map(String);
  if (takes instanceof z.ZodArray) return choicesOf(takes.element);
  if (takes instanceof z.ZodPipe) return choicesOf(takes.out);
  const isAround =
    takes instanceof z.ZodOptional || takes instanceof z.ZodDefault || takes instanceof z.ZodPrefault;
  return isAround ? choicesOf(takes.unwrap()) : [];
}

const MEMBERS = "$(ls /etc/pve/nodes 2>/dev/null)";

/** The code with which both shells find the current subcommand. */
function whereAmI(typed: string): string {
  const paths = places.slice(1).map(({ path }) => quoted(path));
  return `  local command= word
  for word in ${typed}; do
    case "\${command:+$command }$word" in
      ${paths.join("|")}) command="\${command:+$command }$word" ;;
    esac
  done`;
}

/** Generates a case for each flag that takes a value. */
function valueCases(offer: (value: Exclude<Value, "none">) => string): string {
  return places
    .flatMap(({ path, flags }) =>
      flags.flatMap(({ name, value }) =>
        value === "none" ? [] : [`    ${quoted(`${path} ${name}`)}) ${offer(value)} ;;`],
      ),
    )
    .join("\n");
}

export function bashCompletion(): string {
  const offer = (words: string) => `COMPREPLY=($(compgen -W "${words}" -- "$cur"))`;
  const files = 'compopt -o filenames; mapfile -t COMPREPLY < <(compgen -f -- "$cur")';
  const values = valueCases((value) => {
    if (value === "file") return `${files}; return`;
    return value === "any" ? "return" : `${offer(value.join(" "))}; return`;
  });
  const all = places.map(({ path, words, flags, more }) => {
    const names = words.map(({ name }) => name).join(" ");
    const rest = more === "files" ? files : offer(more === "members" ? MEMBERS : names);
    return `    ${quoted(path)}) if [[ $cur == -* ]]; then ${offer(flags.map(({ name }) => name).join(" "))}; else ${rest}; fi ;;`;
  });
  return `# Completion of tailmox for bash, written from the commands' own help.
_tailmox() {
  local cur=\${COMP_WORDS[COMP_CWORD]} prev=\${COMP_WORDS[COMP_CWORD - 1]}
${whereAmI(`"\${COMP_WORDS[@]:1:COMP_CWORD-1}"`)}
  case "$command $prev" in
${values}
  esac
  case "$command" in
${all.join("\n")}
  esac
}
complete -F _tailmox tailmox
`;
}

export function zshCompletion(): string {
  const values = valueCases((value) => {
    if (value === "file") return "_files; return";
    return value === "any" ? "return" : `compadd -- ${value.join(" ")}; return`;
  });
  const list = (words: readonly Word[]) => words.map(({ name, help }) => quoted(`${name}:${help}`)).join(" ");
  const all = places.map(({ path, words, flags, more }) => {
    const rest = { files: "_files", members: `compadd -- ${MEMBERS}` };
    return `    ${quoted(path)})
      offered=(${list(words)})
      flags=(${list(flags)})
      ${more ? `[[ $PREFIX == -* ]] || { ${rest[more]}; return }` : ""}
      ;;`.replace(/\n\s+\n/, "\n");
  });
  return `#compdef tailmox
# Completion of tailmox for zsh, written from the commands' own help.
_tailmox() {
  local -a offered flags
${whereAmI(`"\${(@)words[2,CURRENT-1]}"`)}
  case "$command $words[CURRENT-1]" in
${values}
  esac
  case "$command" in
${all.join("\n")}
  esac
  if [[ $PREFIX == -* ]]; then _describe -o flag flags; else _describe word offered; fi
}
_tailmox "$@"
`;
}

/** Quotes any text as one shell word. */
function quoted(text: string): string {
  return `'${text.replaceAll("'", `'\\''`)}'`;
}
