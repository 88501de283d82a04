package push

import (
	"fmt"
	"strings"
	"testing"
	"time"
)

func TestRecentErrors(t *testing.T) {
	var r recentErrors
	if r.document() != nil {
		t.Error("an endpoint without errors lists some")
	}
	for reason := range strings.FieldsSeq("a b a c d e f a") {
		r.note(reason, time.Now())
	}
	got := ""
	for _, e := range *r.document() {
		got += fmt.Sprintf("%s%d ", e.Error, e.Count)
	}
	if want := "a3 f1 e1 d1 c1 "; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}
