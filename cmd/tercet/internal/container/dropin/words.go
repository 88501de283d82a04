package dropin

import (
	"errors"
	"strconv"
	"strings"
)

// split divides a line, or an argument such as `--requirepass "a b"`, as Valkey 9 does. As in a shell, adjacent quoted and unquoted
// parts form one word.
func split(text string) (words []string, _ error) {
	if strings.Contains(text, "\x00") {
		return nil, errors.New("a NUL byte is not allowed; save the file as UTF-8")
	}
	for {
		text = strings.TrimLeft(text, " \t\n\v\f\r")
		if text == "" {
			return words, nil
		}
		word, rest, ok := cutWord(text)
		if !ok {
			return nil, errors.New(`a quote is not closed; write "two words", "a\"b" or "it's"`)
		}
		words, text = append(words, word), rest
	}
}

func cutWord(text string) (_, rest string, closed bool) {
	var word []byte
	var quote byte
	for i := 0; i < len(text); i++ {
		switch c, after := text[i], text[i+1:]; {
		case quote == 0 && strings.IndexByte(" \t\n\r", c) >= 0:
			return string(word), after, true
		case quote == 0 && (c == '"' || c == '\''):
			quote = c
		case c == quote:
			quote = 0
		case c == '\\' && after != "" && (quote == '"' || quote == '\'' && after[0] == '\''):
			c, n := unescape(after)
			word, i = append(word, c), i+n
		default:
			word = append(word, c)
		}
	}
	return string(word), "", quote == 0
}

// unescape decodes what follows a backslash, and returns its length.
func unescape(text string) (byte, int) {
	if len(text) >= 3 && text[0] == 'x' {
		if c, err := strconv.ParseUint(text[1:3], 16, 8); err == nil {
			return byte(c), 3
		}
	}
	if i := strings.IndexByte("nrtba", text[0]); i >= 0 {
		return "\n\r\t\b\a"[i], 1
	}
	return text[0], 1
}
