package doctor

import (
	"regexp"
	"slices"
	"strings"
)

// inValkeyImage reports whether a node runs in place of valkey-server. The node says so, since doctor may run elsewhere.
func (f *Facts) inValkeyImage() bool {
	return slices.ContainsFunc(f.Nodes, func(n Node) bool {
		value, _ := n.Metrics.gauge("tercet_valkey_image")
		return value > 0
	})
}

// passwordFix returns how to give the Valkey port a password. The image takes it from its command at every start,
// and refuses to start with one that was only stored.
func (f *Facts) passwordFix(usual string) string {
	if !f.inValkeyImage() {
		return usual
	}
	return "start valkey-server with `--requirepass PASSWORD` in the container's command, and recreate the container " +
		"on the same volume; if you set TERCET_VALKEY_ACL, put the password into that file instead"
}

// quotedOrFlag matches a quoted command or name, or else a flag.
var quotedOrFlag = regexp.MustCompile("`[^`]*`" + `|"[^"]*"| --[a-z][a-z-]*`)

// adaptToImage replaces the flags of `tercet server` in the advice by their variables, because valkey-server refuses
// to start with them. Outside a quoted command, advice names no other flags but doctor's own.
func (f *Facts) adaptToImage(findings []Finding) []Finding {
	if !f.inValkeyImage() {
		return findings
	}
	variable := func(match string) string {
		flag, ok := strings.CutPrefix(match, " --")
		if !ok || flag == "server" || flag == "stuck-after" {
			return match
		}
		return " TERCET_" + strings.ToUpper(strings.ReplaceAll(flag, "-", "_"))
	}
	for i := range findings {
		x := &findings[i]
		x.Fix = quotedOrFlag.ReplaceAllStringFunc(x.Fix, variable)
		if x.Status == Unchecked { // its message is the advice
			x.Message = quotedOrFlag.ReplaceAllStringFunc(x.Message, variable)
		}
	}
	return findings
}
