import { internalError } from "../errors.ts";

/** Replaces each `@NAME@` in the text of a script that is installed on hosts. The caller quotes the values. */
export function fillIn(template: string, values: Readonly<Record<string, string | number>>): string {
  return template.replace(/@([A-Z][A-Z0-9_]*)@/g, (placeholder, name: string) => {
    const value = values[name];
    if (value !== undefined) return String(value);
    throw internalError(`a script has no value for ${placeholder}`);
  });
}

/** Shortens a script for the journal to its first and last statement, which tell it from the others. */
export function abridge(arg: string): string {
  if (!arg.includes("\n")) return arg;
  // Over SSH the script is quoted inside the remote command line, whose other parts are kept.
  const [, before = "", script = arg, after = ""] = /^([^\n]*?')((?:#|use ).*\n)('[^\n]*)$/s.exec(arg) ?? [];
  const lines = script.split("\n").filter((line) => !/^\s*(#.*|use .*;|[{}]|fi|done|esac)?$/.test(line));
  return `${before}${lines.length > 1 ? `${lines[0]} ... ${lines.at(-1)}` : (lines[0] ?? "")}${after}`;
}
