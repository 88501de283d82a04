package initcmd

import (
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
)

// nodeVersions is the range of Node.js that the client library runs on.
const nodeVersions = ">=26"

var firstIndent = regexp.MustCompile(`^\s*\{(\r?\n[ \t]*)"`)

// requireNode adds engines to a package.json that has none, and keeps the rest of its text. Hosts choose Node.js by that
// member, and package managers warn about an older one.
func (p *nodeProject) requireNode(s *scaffold) {
	var engines struct{ Node string }
	if json.Unmarshal(p.Engines, &engines) == nil && engines.Node != "" {
		return
	}
	text, err := os.ReadFile(filepath.Join(p.dir, "package.json"))
	members, _, isObject := bytes.CutLast(text, []byte("}"))
	if err != nil || p.Engines != nil || !isObject || !json.Valid(text) { // as with a byte order mark
		s.Edits = append(s.Edits, fmt.Sprintf("In package.json, set engines.node to %q.", nodeVersions))
		return
	}
	members = bytes.TrimRight(members, " \t\r\n")
	var comma, indent string
	if !bytes.HasSuffix(members, []byte("{")) {
		comma = ","
	}
	if m := firstIndent.FindSubmatch(text); m != nil {
		indent = string(m[1])
	}
	content := fmt.Sprintf(`%s%s%s"engines": { "node": %q }%s`, members, comma, cmp.Or(indent, " "), nodeVersions, text[len(members):])
	s.Files = append(s.Files, file{Path: "package.json", content: content, replaces: true})
}
