package shell

import "testing"

func FuzzRewrite(f *testing.F) {
	for _, s := range []string{"orders", "", "a,", "-x", "it's", "a` tercet topic list `", "a\n'", "--", "x; y)"} {
		f.Add(s)
	}
	f.Fuzz(func(t *testing.T, s string) {
		if got := Rewrite(s, func(m Mention) []string { return m.Words }); got != s {
			t.Errorf("%q has become %q", s, got)
		}
		got := Rewrite("see "+Code("tercet group show %s %s", s, s)+", it's there", func(m Mention) []string {
			return m.WithFlags("--context", "copy")
		})
		if want := "see " + Code("tercet group show %s %s --context copy", s, s) + ", it's there"; got != want {
			t.Errorf("got %s, want %s", got, want)
		}
	})
}

func TestQuotedTextIsNotRewritten(t *testing.T) {
	const text = `the endpoint says "HTTP 500: \" tercet send failed"; run tercet doctor`
	if got := Rewrite(text, func(m Mention) []string { return m.WithFlags("--context", "copy") }); got != text+" --context copy" {
		t.Error(got)
	}
}
