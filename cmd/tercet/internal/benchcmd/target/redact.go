package target

import (
	"regexp"
	"strings"
)

// hidden stands for a secret.
const hidden = "***"

var (
	// secretFlag matches a flag whose value is a secret, also inside the value of --server-arg.
	secretFlag = regexp.MustCompile(`--[a-z-]*(token|password|requirepass|secret)(=|$)`)
	urlLogin   = regexp.MustCompile(`^(.*?://|[^:/=@]*=)?.*@`)
)

// Redact hides the login of a URL.
func Redact(text string) string { return urlLogin.ReplaceAllString(text, "${1}"+hidden+"@") }

// RedactArguments returns a command line's arguments without their secrets.
func RedactArguments(args []string) (public []string) {
	isValue := false
	for _, arg := range args {
		flag := secretFlag.FindStringIndex(arg)
		switch {
		case isValue && arg == "--server-arg":
		case isValue:
			arg, isValue = hidden, false
		case flag == nil:
			arg = Redact(arg)
		case strings.HasSuffix(arg[:flag[1]], "="):
			arg = arg[:flag[1]] + hidden
		default:
			isValue = true
		}
		public = append(public, arg)
	}
	return public
}
