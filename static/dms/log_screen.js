// Turns the output of a program into the lines that a terminal would show: a progress bar that redraws itself is one
// line in its newest state. Colours and other escape sequences are dropped.
const TOKEN =
  // biome-ignore lint/suspicious/noControlCharactersInRegex: control characters are the subject
  /(?<text>[^\x00-\x08\x0a-\x1f\x7f-\x9f]+)|\x1b\[(?<parameters>[0-?]*)[ -/]*(?<command>[@-~])|\x1b[\]PX^_][^\x07\x1b\n]*(?:\x07|\x1b\\)?|\x1b[ -/]*[0-~]?|./gs;
// The beginning of an escape sequence or of a time, whose rest comes with the next write.
// biome-ignore lint/suspicious/noControlCharactersInRegex: control characters are the subject
const INCOMPLETE_END = /\x1b(?:\[[0-?]{0,32}|\][^\x07\x1b\n]{0,256})?$|(?<=[\r\n])\d{4}-[\d:.TZ-]{0,22}$/;
const INCOMPLETE_MAX = 300;
// The site puts the time before each line, and before a redraw.
const TIME = /^(\d{4}-\d\d-\d\dT[\d:.]+Z) /;

const createLine = () => ({ at: "", text: "", omitted: 0 });

export class LogScreen {
  #limits;
  #lines = [createLine()];
  #row = 0;
  #column = 0;
  #expectsTime = true;
  #incomplete = "";

  // `limits` has the most `lines`, `characters` in all lines, and `columns` of a line that are kept.
  constructor(limits) {
    this.#limits = limits;
  }

  write(output) {
    const text = this.#incomplete + output;
    this.#incomplete = INCOMPLETE_END.exec(text.slice(-INCOMPLETE_MAX))?.[0] ?? "";
    for (const match of text.slice(0, text.length - this.#incomplete.length).matchAll(TOKEN)) {
      const { text: printable, parameters, command } = match.groups;
      if (printable) this.#print(printable);
      else if (command) this.#runCommand(command, Number.parseInt(parameters, 10) || 0);
      else this.#runControl(match[0]);
      this.#expectsTime = match[0] === "\n" || match[0] === "\r";
    }
    this.#dropOldLines();
  }

  // Return copies of the lines, without the empty ones that the cursor has only visited.
  listLines() {
    const last = this.#lines.findLastIndex((line, row) => row < this.#row || line.text.trim());
    return this.#lines.slice(0, last + 1).map((line) => ({ ...line }));
  }

  #print(printable) {
    const line = this.#lines[this.#row];
    const time = this.#expectsTime && TIME.exec(printable);
    if (time) line.at = time[1];
    const text = time ? printable.slice(time[0].length) : printable;
    const { columns } = this.#limits;
    const end = this.#column + text.length;
    if (text && this.#column < columns) {
      const before = line.text.slice(0, this.#column).padEnd(this.#column);
      line.text = (before + text + line.text.slice(end)).slice(0, columns);
    }
    line.omitted = Math.max(line.omitted, end - columns);
    this.#column = end;
  }

  #runControl(character) {
    if (character === "\b") this.#column = Math.max(0, this.#column - 1);
    if (character === "\r" || character === "\n") this.#column = 0;
    if (character !== "\n") return;
    this.#row += 1;
    this.#lines[this.#row] ??= createLine();
  }

  #runCommand(command, number) {
    const count = number || 1;
    const { columns } = this.#limits;
    if (command === "A" || command === "F") this.#row = Math.max(0, this.#row - count);
    if (command === "B" || command === "E") this.#row = Math.min(this.#lines.length - 1, this.#row + count);
    if (command === "E" || command === "F") this.#column = 0;
    if (command === "C") this.#column = Math.min(columns, this.#column + count);
    if (command === "D") this.#column = Math.max(0, this.#column - count);
    if (command === "G") this.#column = Math.min(columns, count - 1);
    if (command === "K") this.#eraseInLine(number);
    // A log keeps its history, so only what is below the cursor can be erased.
    if (command === "J" && number === 0) {
      this.#eraseInLine(0);
      this.#lines.length = this.#row + 1;
    }
  }

  // Erase from the cursor to the end (0), from the beginning to the cursor (1), or the whole line (2).
  #eraseInLine(mode) {
    const line = this.#lines[this.#row];
    if (mode === 1) line.text = line.text.slice(this.#column + 1).padStart(line.text.length);
    else line.text = mode === 0 ? line.text.slice(0, this.#column) : "";
    if (line.text.length < this.#limits.columns) line.omitted = 0;
  }

  #dropOldLines() {
    let first = this.#row;
    let characters = 0;
    while (first > 0 && this.#row - first < this.#limits.lines && characters < this.#limits.characters) {
      first -= 1;
      characters += this.#lines[first].text.length;
    }
    this.#lines.splice(0, first);
    this.#row -= first;
  }
}
