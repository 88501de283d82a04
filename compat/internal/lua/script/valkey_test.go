//go:build integration

package script

import (
	"flag"
	"math/rand/v2"
	"os"
	"strconv"
	"strings"
	"testing"

	"tercet.dev/tercet/internal/testing/redistest"
	"tercet.dev/tercet/internal/testing/resptest"
	"tercet.dev/tercet/internal/testing/testenv"
)

var update = flag.Bool("update", false, "rewrite the replies in "+casesFile)

// startValkey starts a real server and returns a function that evaluates a script on it.
func startValkey(t *testing.T) func(source string) string {
	conn := resptest.Dial(t, redistest.StartProgram(t, "valkey-server").Addr())
	do := func(args ...string) string {
		r, err := conn.Do(args...)
		if err != nil {
			t.Fatal(err)
		}
		return renderReply(r)
	}
	for _, command := range []string{"HELLO 3", "HSET h f v", "SADD s m", "ZADD z 1.5 a"} {
		do(strings.Fields(command)...)
	}
	return func(source string) string {
		// Valkey 8 names the script in an error, and 9.1 does not.
		names := strings.NewReplacer(SHA([]byte(source)), "SHA", " script: on @", " script: SHA, on @")
		return names.Replace(do("EVAL", source, "1", "key", "arg", "3"))
	}
}

// renderReply writes a reply in the notation of render.
func renderReply(r resptest.Reply) string {
	switch {
	case r.Kind == ':':
		return r.Text
	case r.Kind == '$':
		return strconv.Quote(r.Text)
	case r.IsAggregate():
		var items []string
		for _, item := range r.Items {
			items = append(items, renderReply(item))
		}
		return string(r.Kind) + "[" + strings.Join(items, " ") + "]"
	}
	return string(r.Kind) + r.Text
}

// TestCasesOnValkey checks that the expected replies of TestCases are Valkey's.
func TestCasesOnValkey(t *testing.T) {
	valkey := startValkey(t)
	lines, cases := readCases(t)
	for _, c := range cases {
		reply := valkey(c.source)
		lines[c.line] += "\n" + replyPrefix + reply
		if reply != c.reply && !*update {
			t.Errorf("%s\nValkey: %s\n  file: %s", c.source, reply, c.reply)
		}
	}
	if *update {
		if err := os.WriteFile(casesFile, []byte(strings.Join(lines, "\n")), 0o644); err != nil {
			t.Fatal(err)
		}
	}
}

// grammar generates programs that end and raise no uncaught error. A capital letter is a nonterminal, whose first rule does not recurse far.
var grammar = map[byte][]string{
	'V': {"a", "b", "c", "p", "u"},
	'K': {"1", "2", "3", "70", "'x'", "0"},
	'C': {"nil", "true", "false", "1", "2.5", "'s'", "V", "V", "V"},
	'E': {
		"C", "C", "(E)", "E and E", "E or E", "(E and E or E)", "not E", "(n(E) < n(E))", "(n(E) + n(E))", "-n(E)", "(s(E) .. s(E) .. n(E))",
		"t[K]", "t.x", "id(E)", "id(E, E)", "id()", "(id(E, E))", "o:m(E)", "({E, E})[K]", "({E, x = E, [70] = E, id(E, E)})[K]", "select('#', E, E)", "f()",
		"(function(p, ...) B return E, ... end)(E, E)",
		// The order of operands is unspecified, so the left one is no variable if the right one can assign.
		"(E == C)", "(E ~= C)", "(id(E) == E)", "(id(E) ~= E)",
	},
	'B': {"S", "S S", "S S S"},
	'S': {
		"V = C;", "V = E;", "V = E;", "V, V = E, E;", "V, t[K], V = E, E;", "t[K] = E;", "t.x, V = E, E, E;", "local V = E;", "local V, V = E;", "log(E, E);", "log(V, V);",
		"if E then B end", "if E then B elseif E then B else B end", "do B end", "for i = 1, 2 do L end", "for _, V in ipairs({1, 2}) do L end", "for V in next, {5} do L end",
		"do local i = 0 while i < 2 and (E) do i = i + 1 L end end", "do local i = 0 repeat i = i + 1 B until i > 1 or E end",
		"f = function() V = C return V end;", "log((pcall(function() B error('e') end)));",
	},
	'L': {"B", "break", "B if E then B break end", "if E then break end B"},
}

func generate(r *rand.Rand, grammar map[byte][]string, rule string, depth int) string {
	var text strings.Builder
	for _, c := range []byte(rule) {
		switch rules := grammar[c]; {
		case rules == nil:
			text.WriteByte(c)
		case depth <= 0:
			text.WriteString(generate(r, grammar, rules[0], 0))
		default:
			text.WriteString(generate(r, grammar, rules[r.IntN(len(rules))], depth-1))
		}
	}
	return text.String()
}

var patternGrammar = map[byte][]string{
	'P': {"I", "IQ", "IQP", "IQP", "(P)", "(P)P", "()P", "%b()P", "%f[%w]P", "(I)%1"},
	'I': {"a", "b", ".", "%a", "%d", "%s", "%p", "%(", "[ab]", "[^a]", "[a-c%d]", "[]a-]", "$", "^"},
	'Q': {"", "*", "+", "-", "?"},
	'T': {"", "aT", "aT", "bT", "abT", "1T", " T", "(T)T", "-T"},
}

// TestRandomProgramsOnValkey looks for code that gopher-lua's compiler gets wrong and the rewriter does not avoid.
func TestRandomProgramsOnValkey(t *testing.T) {
	const prelude = `local out, t, u, o = {}, {}, 7, {m = function(_, x) return x end}
		local function id(...) return ... end local function f() return u end
		local function n(x) return tonumber(x or 0) or 1 end local function s(x) return tostring(x):sub(1, 9) end
		local function log(...) for i = 1, select('#', ...) do out[#out + 1] = s((select(i, ...))):gsub('^%-0', '0') end end
		local function main(a, p) local b, c = 2, false `
	const epilogue = ` log(a, b, c, p, u, f(), t[1], t[2], t[3], t[70], t.x) end main(1) return out`
	valkey, vm := startValkey(t), NewVM()
	r := rand.New(rand.NewPCG(testenv.Seed(t), 0))
	programs := 1000
	if testenv.Campaign() {
		programs *= 30
	}
	for failures := 0; programs > 0 && failures < 5; programs-- {
		for _, source := range []string{
			prelude + generate(r, grammar, "B B", 4+r.IntN(5)) + epilogue,
			generate(r, patternGrammar, `local s, p = 'TT', 'P' return {{pcall(string.find, s, p)}, {pcall(string.gsub, s, p, '<%1>')}}`, 6),
		} {
			if got, want := eval(t, vm, source), valkey(source); got != want {
				failures++
				t.Errorf("%s\n got %s\nwant %s", strings.TrimPrefix(source, prelude), got, want)
			}
		}
	}
}
