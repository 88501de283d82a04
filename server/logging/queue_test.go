package logging

import (
	"fmt"
	"io"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"
)

// output calls before ahead of each write.
type output struct {
	strings.Builder
	before func() error
}

func (o *output) Write(p []byte) (int, error) {
	if err := o.before(); err != nil {
		return 0, err
	}
	return o.Builder.Write(p)
}

func open(json bool, before func() error) (hclog.Logger, *Queue, *output) {
	out := &output{before: before}
	q := NewQueue(out)
	log := New(&hclog.LoggerOptions{Name: "tercet", Output: q, JSONFormat: json})
	q.ReportTo(log)
	return log, q, out
}

func TestBlockedOutput(t *testing.T) {
	for json, report := range map[bool]string{false: "audit=0 errors=%d other=%d\n", true: `"audit":0,"errors":%d,"other":%d}`} {
		synctest.Test(t, func(t *testing.T) {
			resume := make(chan error)
			log, q, out := open(json, func() error { return <-resume })
			const lines = 10_000
			start := time.Now()
			for range lines {
				log.Info("routine")
				log.Error("trouble")
			}
			log.Info("audit", "who", "root")
			fmt.Fprintln(q, "the last error")
			q.Close()
			if time.Since(start) != 2*waitPerSecond+closeTimeout {
				t.Errorf("waited for %s", time.Since(start))
			}
			close(resume)
			q.Close()
			text := out.String()
			for _, want := range []string{"root", "the last error", fmt.Sprintf(report, lines-strings.Count(text, "trouble"), lines-strings.Count(text, "routine"))} {
				if !strings.Contains(text, want) {
					t.Errorf("no %s in a log that ends with %s", want, text[len(text)-400:])
				}
			}
		})
	}
}

func TestSlowOutput(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		log, q, out := open(false, func() error { time.Sleep(3 * time.Millisecond); return nil })
		start := time.Now()
		log.Info("first")
		if out.Len() == 0 {
			t.Error("a crash would lose the line")
		}
		for range 100 {
			log.Info("more")
		}
		if time.Since(start) > waitPerSecond {
			t.Errorf("waited for %s", time.Since(start))
		}
		q.Close()
		if strings.Count(out.String(), "more") != 100 {
			t.Errorf("lines are missing:\n%s", out)
		}
	})
}

func TestFailedOutput(t *testing.T) {
	err := io.ErrClosedPipe
	log, q, out := open(false, func() error { return err })
	log.Info("audit", "who", "root")
	q.Close()
	err = nil
	log.Info("back")
	q.Close()
	if !strings.Contains(out.String(), "audit=1 errors=0 other=0") {
		t.Errorf("the loss is not reported:\n%s", out)
	}
}
