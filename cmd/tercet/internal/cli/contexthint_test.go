package cli

import "testing"

func TestContextNote(t *testing.T) {
	saved := &Contexts{ByName: map[string]Context{"prod": {}}}
	for _, c := range []struct {
		all              *Contexts
		flag, name, want string
	}{
		{saved, "", "prod", "using context prod"},
		{saved, "", "", "no current context: using the local cluster"},
		{saved, "prod", "prod", ""},
		{&Contexts{}, "", "", ""},
	} {
		if got := (&Connection{context: c.flag}).contextNote(c.name, c.all); got != c.want {
			t.Errorf("%+v: %q", c, got)
		}
	}
}
