package systemd

import (
	"reflect"
	"strings"
	"testing"
)

const shown = `ExecStart={ path=tercet ; argv[]=tercet server --config /etc/tercet.yaml $OPTIONS ; ignore_errors=no ; pid=12 ; status=0/0 }
Environment=A=1 "B=two words"
EnvironmentFiles=/etc/tercet/environment (ignore_errors=yes)
EnvironmentFiles=/etc/my settings (ignore_errors=no)
ActiveState=activating
SubState=auto-restart
InvocationID=5f1c
`

func TestParseStatus(t *testing.T) {
	want := Status{
		Invocation: "5f1c", Exited: true, Command: "tercet server --config /etc/tercet.yaml $OPTIONS",
		Environment: []string{"A=1", "B=two words"}, EnvironmentFiles: []string{"/etc/tercet/environment", "/etc/my settings"},
	}
	if got := parseStatus(shown); !reflect.DeepEqual(got, want) {
		t.Errorf("got %+v", got)
	}
	if got := parseStatus("ActiveState=active\nSubState=running\nEnvironment=\n"); !reflect.DeepEqual(got, Status{Active: true}) {
		t.Errorf("got %+v", got)
	}
}

func FuzzStatus(f *testing.F) {
	f.Add(shown)
	f.Fuzz(func(t *testing.T, text string) {
		if s := parseStatus(text); strings.Contains(s.Invocation+s.Command, "\n") {
			t.Errorf("a value spans lines: %+v", s)
		}
	})
}
