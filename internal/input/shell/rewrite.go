package shell

import (
	"regexp"
	"slices"
	"strings"
)

// wordPattern matches a result of Word, or a word of a sentence without the punctuation that follows it.
const wordPattern = `(?:\$?'[^']*'(?:\\''[^']*')*|[\w./:,@+=-]*[\w./:@+=-])`

var (
	anyWord = regexp.MustCompile(wordPattern)
	// The second program is there so that nothing within its arguments is taken for a command.
	// Nor is anything in double quotes, which is how messages show users' text.
	mention = regexp.MustCompile(`"(?:[^"\\\n]|\\.)*"|` + "(`|\\(|: |run |  |^|\\s)(tercet|valkey-cli)((?: " + wordPattern + ")+)(`?)")
)

// A Mention is a tercet command within a text.
type Mention struct {
	// Words follow "tercet", and keep their quotes.
	Words []string
	// Delimited is set for a command between backticks. Otherwise Words may run on into the sentence.
	Delimited bool
	// Introduced is set if it follows a colon, a parenthesis, an indentation or the word "run".
	Introduced bool
}

// WithFlags returns the words with quoted flags at their end, or before "--".
func (m Mention) WithFlags(flags ...string) []string {
	end := slices.Index(m.Words, "--")
	if end < 0 {
		end = len(m.Words)
	}
	return slices.Concat(m.Words[:end], flags, m.Words[end:])
}

// Rewrite replaces the words of each tercet command in a text, such as a hint from a server.
func Rewrite(text string, replace func(Mention) []string) string {
	if !strings.Contains(text, "tercet ") {
		return text
	}
	return mention.ReplaceAllStringFunc(text, func(found string) string {
		parts := mention.FindStringSubmatch(found)
		before, after := parts[1], parts[4]
		if parts[2] != "tercet" {
			return found
		}
		m := Mention{
			Words:      anyWord.FindAllString(parts[3], -1),
			Delimited:  before == "`" && after == "`",
			Introduced: before == "(" || len(before) > 1,
		}
		return before + "tercet " + strings.Join(replace(m), " ") + after
	})
}
