/**
 * Decides where a list such as `--without a b` ends, so that it never takes the command's arguments. The first word is
 * always a value, and the list ends at the first word that cannot be one. A word that could be either is refused, unless
 * the rest of the command line settles it (docs/reference/scripting.md#arguments).
 */

import { UserError } from "../errors.ts";
import { type CommandLine, formatCommand } from "./argv.ts";
import { type Command, type Flag, flagName, isList, isListValue, splitValues } from "./command.ts";
import { closest } from "./spelling.ts";

/** A flag, and the words up to the next flag. */
interface Part {
  /** It is undefined for the words in front of the first flag. */
  readonly typed: string | undefined;
  readonly flag: Flag | undefined;
  readonly values: readonly string[];
  /** The words after the first value that could be values as well as arguments. */
  readonly doubtful: readonly string[];
  readonly args: readonly string[];
}

/** Returns the flags and arguments with each list as `--flag=a,b`, which takes no further word. Throws E_USAGE. */
export async function closeLists({ path, command, rest }: CommandLine): Promise<readonly string[]> {
  if (command?.args === undefined || rest.includes("--help")) return rest;
  const end = rest.includes("--") ? rest.indexOf("--") : rest.length;
  const parts = partsOf(command, rest.slice(0, end));
  const join = (all: readonly Part[]) => [...all.flatMap(wordsOf), ...rest.slice(end)];
  for (const part of parts)
    assertSpelledRight(part, (changed) =>
      formatCommand([...path, ...join(parts.map((one) => (one === part ? changed : one)))]),
    );
  const doubtful = parts.flatMap((part) => part.doubtful);
  const asValues = parts.map((part) => ({ ...part, values: [...part.values, ...part.doubtful] }));
  const asArgs = parts.map((part) => ({ ...part, args: [...part.doubtful, ...part.args] }));
  if (doubtful.length === 0 || end < rest.length) return join(asValues);
  // Arguments that directly follow the doubtful words do not show where the list ends.
  const args = parts.flatMap((part) => (part.doubtful.length > 0 ? [] : part.args));
  const flags = parts.flatMap(({ flag }) => (flag ? [flagName(flag)] : []));
  if (await (command.areListValues?.(doubtful, { args, flags }) ?? args.length > 0)) return join(asValues);
  const isRequired = command.args.startsWith("<") && parts.every((part) => part.args.length === 0);
  if (isRequired && doubtful.length === 1) return join(asArgs);
  const { typed } = parts.find((part) => part.doubtful.length > 0) ?? {};
  const name = /\w+/.exec(command.args)?.[0];
  const forArgs = formatCommand([...path, ...join(asArgs)]);
  // Without its required argument, the other reading would not be a complete command.
  const last = doubtful.at(-1) ?? "";
  const complete = asValues.map((part) =>
    isRequired && part.doubtful.at(-1) === last
      ? { ...part, values: part.values.slice(0, -1), args: [last] }
      : part,
  );
  throw new UserError("E_USAGE", `it is unclear whether ${typed} takes ${doubtful.join(" and ")} as well`, {
    likely: `${typed} takes several values, and each of these words could also be a ${name} argument`,
    fix: `as ${name}: ${forArgs}\nfor ${typed}: ${formatCommand([...path, ...join(complete)])}`,
  });
}

function partsOf(command: Command, argv: readonly string[]): Part[] {
  const starts = argv.flatMap((arg, position) => (position === 0 || /^-./.test(arg) ? [position] : []));
  return starts.map((start, index): Part => {
    const all = argv.slice(start, starts[index + 1]);
    const [typed = "", ...words] = all;
    const none = { values: [], doubtful: [] };
    if (!/^-./.test(typed)) return { ...none, typed: undefined, flag: undefined, args: all };
    const flag = Object.values(command.flags).find((one) => flagName(one) === typed.replace(/=.*/s, ""));
    if (!flag?.[0].includes("<") || typed.includes("=")) return { ...none, typed, flag, args: words };
    const more = words.slice(1);
    const other = isList(flag) ? more.findIndex((word) => !isListValue(flag, word)) : 0;
    const count = other < 0 ? more.length : other;
    const [values, further, args] = [words.slice(0, 1), more.slice(0, count), more.slice(count)];
    // Values with a form of their own, such as risks, bridge pairs and addresses, are not mistaken for a name.
    if (!isList(flag) || !isListValue(flag, "any-name"))
      return { typed, flag, values: [...values, ...further], doubtful: [], args };
    return { typed, flag, values, doubtful: further, args };
  });
}

function wordsOf({ typed, flag, values, args }: Part): string[] {
  if (typed === undefined) return [...args];
  const isClosed = flag !== undefined && isList(flag) && values.length > 0;
  return [
    ...(isClosed ? [`${typed}=${values.flatMap(splitValues).join(",")}`] : [typed, ...values]),
    ...args,
  ];
}

/** A mistyped or shortened risk must not end the list and become a host or a device to delete. */
function assertSpelledRight(part: Part, format: (changed: Part) => string): void {
  const [word = "", ...args] = part.values.length > 0 ? part.args : [];
  const [risk] = closest(word, part.flag?.[3]?.map(({ name }) => name) ?? []);
  if (risk === undefined) return;
  throw new UserError("E_USAGE", `${part.typed}: "${word}" is not a risk`, {
    likely: `a typo. Did you mean ${risk}?`,
    fix: `as a risk: ${format({ ...part, values: [...part.values, risk], args })}\nas an argument: ${format(part)}`,
  });
}
