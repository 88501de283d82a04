package script

import "testing"

func TestFillingATableEqualsTheLoopWithLessWork(t *testing.T) {
	run := func(locals, step string) (reply string, work int) {
		s, err := Compile([]byte("local t,v,a,n=" + locals + " for i=a,n" + step + " do t[i]=v end " +
			"local out={#t} for k,x in next,t do out[#out+1]=k..'='..x if #out>9 then break end end return out"))
		if err != nil {
			t.Fatal(err)
		}
		vm := NewVM()
		v, err := vm.Run(s, &Request{})
		if err != nil {
			t.Fatal(err)
		}
		if len(v.Items) == 0 {
			return string(v.Bytes[:min(len(v.Bytes), 40)]), 0 // an error ends with the script's hash
		}
		return string(v.AppendTo(nil)), vm.Spent()
	}
	const long = "{},0,0,10000"
	for _, locals := range []string{
		long, "{},1,3,5", "{},1,5,3", "{},1,-2,2", "{},1,0.5,3", "{},1,1,2.5", "{},1,'1','3'", "{1,2,3,4},nil,3,9",
		"nil,1,1,2", "string,1,1,2", "{},1,1,nil", "setmetatable({},{__newindex=function(t,k) rawset(t,k,k) end}),1,1,3",
	} {
		got, work := run(locals, "")
		if want, loopWork := run(locals, ",1"); got != want || locals == long && work > loopWork/2 {
			t.Errorf("%s: %q with %d of work; with a step, %q with %d", locals, got, work, want, loopWork)
		}
	}
}
