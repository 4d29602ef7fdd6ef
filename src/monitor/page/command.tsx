import { Fragment } from "preact";

/** One click selects all of it. A page without HTTPS may not write to the clipboard. */
export function Command({ text }: { text: string }) {
  return (
    <code class="command">
      <Prose text={text} />
    </code>
  );
}

/** A text that may contain commands. A browser would break a line after the hyphens of an option. */
export function Prose({ text }: { text: string }) {
  return (
    <>
      {text.split(/(?<=^| )(?=[^ ]*-)([^ ]+)/).map((part, index) =>
        index % 2 === 0 ? (
          <Fragment key={`${index} ${part}`}>{part}</Fragment>
        ) : (
          <span key={`${index} ${part}`} class="word">
            {part}
          </span>
        ),
      )}
    </>
  );
}
