package refusals

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"
)

func TestListIsBoundedAndForgets(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var l List
		l.Add("flushall")
		l.AddUnknown([][]byte{[]byte("GEOADD")}, "")
		for i := range 1000 {
			time.Sleep(time.Second)
			l.AddUnknown([][]byte{fmt.Appendf(nil, "x%d", i)}, "")
		}
		if got := l.Recent(); len(got) != 2+unknownMax || got[0].Command != "FLUSHALL" || got[1].Command != "GEOADD" {
			t.Errorf("the list is %v", got)
		}
		time.Sleep(keptFor - time.Second)
		if got := l.Recent(); len(got) != 1 || got[0].Command != "X999" {
			t.Errorf("a day later it is %v", got)
		}
	})
}
