package main

import (
	"strings"
	"testing"
)

func TestOnlyFailedAndUnfinishedTestsArePrinted(t *testing.T) {
	const in = `make: a line
{"Action":"run","Package":"p","Test":"TestGood","Time":"2026-01-01T00:00:00Z"}
{"Action":"cont","Package":"p","Test":"TestGood","Time":"2026-01-01T00:00:05Z"}
{"Action":"output","Package":"p","Test":"TestGood","Output":"chatter\n"}
{"Action":"output","Package":"p","Test":"TestStuck","Output":"timed out\n"}
{"Action":"output","Package":"p","Test":"TestStuck/bad","Output":"wrong\n"}
{"Action":"fail","Package":"p","Test":"TestStuck/bad"}
{"Action":"pass","Package":"p","Test":"TestGood","Time":"2026-01-01T00:00:07Z"}
{"Action":"fail","Package":"p"}
{"Action":"output","Package":"q","Output":"PASS\n"}
{"Action":"output","Package":"q","Output":"ok  \tq\n"}
{"Action":"pass","Package":"q"}
`
	var out, times strings.Builder
	if err := filter(strings.NewReader(in), &out, &times); err != nil {
		t.Fatal(err)
	}
	if want := "make: a line\ntimed out\nwrong\nok  \tq\n"; out.String() != want {
		t.Errorf("printed %q, want %q", &out, want)
	}
	if want := "    2.0 s  p TestGood\n"; times.String() != want {
		t.Errorf("recorded %q, want %q", &times, want)
	}
}

func TestFailureIsPrintedBeforeItsPackageEnds(t *testing.T) {
	in := `{"Action":"output","Package":"p","Test":"TestSlow","Output":"slow\n"}
{"Action":"output","Package":"p","Test":"TestA/b","Output":"wrong\n"}
{"Action":"fail","Package":"p","Test":"TestA/b"}
{"Action":"fail","Package":"p","Test":"TestA"}
later
`
	var out, times strings.Builder
	if err := filter(strings.NewReader(in), &out, &times); err != nil || out.String() != "wrong\nlater\nslow\n" {
		t.Errorf("printed %q: %v", out.String(), err)
	}
}
