package userfile

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io"
	"regexp"
	"strings"
	"unicode/utf8"

	"go.yaml.in/yaml/v4"
)

// ParseYAML returns the root of the one YAML document in text, or nil if there is none. Empty documents do not count.
func ParseYAML(name string, text []byte) (*yaml.Node, error) {
	documents, err := parseDocuments(text)
	if err != nil {
		return nil, explainSyntaxError(name, text, err)
	}
	var root *yaml.Node
	for _, document := range documents {
		switch {
		case len(document.Content) == 0 || isNull(document.Content[0]):
		case root != nil:
			return nil, fmt.Errorf("%s:%d: more than one YAML document; remove the --- line and merge them", name, document.Line)
		default:
			root = document.Content[0]
		}
	}
	if root != nil {
		if line, cause := findMisreading(root, text); cause != "" {
			return nil, fmt.Errorf("%s:%d: %s", name, line, cause)
		}
	}
	return root, nil
}

func parseDocuments(text []byte) (documents []*yaml.Node, err error) {
	for decoder := yaml.NewDecoder(bytes.NewReader(text)); ; {
		var document yaml.Node
		if err := decoder.Decode(&document); errors.Is(err, io.EOF) {
			return documents, nil
		} else if err != nil {
			return nil, err
		}
		documents = append(documents, &document)
	}
}

// quotedOrComment matches the parts of a line in which any character is allowed.
var quotedOrComment = regexp.MustCompile(`"[^"]*"|'[^']*'|(^|[ \t])#.*`)

// explainSyntaxError adds the file's name and a hint to the library's error. Its line can be that of the enclosing block.
func explainSyntaxError(name string, text []byte, err error) error {
	// Nobody could see such a character, and a file that has one is refused in any case.
	for i, line := range bytes.Split(text, []byte("\n")) {
		for _, r := range string(quotedOrComment.ReplaceAll(line, nil)) {
			if invisible(r) {
				return fmt.Errorf("%s:%d: %s", name, i+1, describeCharacter(r))
			}
		}
	}
	cause := err.Error()
	if load, ok := errors.AsType[*yaml.LoadError](err); ok {
		cause = load.Message
		if line := cmp.Or(load.ContextMark.Line, load.Mark.Line); line > 0 {
			name = fmt.Sprintf("%s:%d", name, line)
		}
	}
	for _, h := range [][2]string{
		{"mapping values are not allowed", `check the indentation and the "key: value" form of this line and the one before, and quote a value that contains ": "`},
		{"expected ':'", `write "key: value", with a space after the colon`},
		{"expected key", "check the indentation in the block that starts here"},
		{"expected '-'", "check the indentation in the list that starts here"},
		{"expected ','", "check the commas and brackets, and quote a value that contains one of []{},"},
		{"unexpected end of stream", "close the quote"},
		{"escape", "put a value with backslashes in single quotes"},
		{"hexadecimal", "put a value with backslashes in single quotes"},
		{"alphabetic or numeric", "quote a value that starts with * or &"},
		{"unknown anchor", "quote a value that starts with *"},
		{"cannot start any token", "indent with spaces, not tabs; delete a Markdown code fence; quote a value that starts with @, % or `"},
		{"tab character", "indent with spaces, not tabs"},
		{"control characters", "save the file as UTF-8"},
	} {
		if strings.Contains(cause, h[0]) {
			return fmt.Errorf("%s: invalid YAML: %s; %s", name, cause, h[1])
		}
	}
	return fmt.Errorf("%s: invalid YAML: %s", name, cause)
}

// findMisreading returns the first place where valid YAML does not mean what it appears to.
func findMisreading(node *yaml.Node, text []byte) (line int, cause string) {
	if !strings.HasPrefix(node.ShortTag(), "!!") && node.Kind != yaml.AliasNode {
		return node.Line, "YAML tags are not supported; quote a value that starts with !"
	}
	if node.Kind == yaml.ScalarNode && node.Style == 0 {
		if first, _ := utf8.DecodeRuneInString(node.Value); typographicQuote(first) {
			return node.Line, describeCharacter(first)
		}
		if i := strings.IndexFunc(node.Value, invisible); i >= 0 {
			r, _ := utf8.DecodeRuneInString(node.Value[i:])
			return lineWith(text, r, node.Line), describeCharacter(r)
		}
	}
	for i, child := range node.Content {
		if node.Kind == yaml.MappingNode && i%2 == 0 && child.Kind != yaml.ScalarNode {
			return child.Line, "a key must be plain text; templates such as {{ name }} are not expanded"
		}
		line, cause = findMisreading(child, text)
		if cause != "" {
			return line, cause
		}
	}
	return 0, ""
}

// lineWith returns the first line at or after from that contains r. An unquoted value can span lines.
func lineWith(text []byte, r rune, from int) int {
	number := 0
	for line := range bytes.Lines(text) {
		number++
		if number >= from && bytes.ContainsRune(line, r) {
			return number
		}
	}
	return from
}

func isNull(node *yaml.Node) bool { return node.Kind == yaml.ScalarNode && node.ShortTag() == "!!null" }

// IsEmpty reports whether a value is missing or blank, as a template leaves it of an unset variable. An explicit null is not.
func IsEmpty(node *yaml.Node) bool { return node.Kind == yaml.ScalarNode && Trim(node.Value) == "" }

// IsLiteral reports whether a value has the explicit tag !!str, which says that it is meant as written.
func IsLiteral(node *yaml.Node) bool {
	return node.Style&yaml.TaggedStyle != 0 && node.ShortTag() == "!!str"
}
