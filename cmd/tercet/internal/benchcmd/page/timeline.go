package page

import (
	"cmp"
	"fmt"
	"html"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/go-analyze/charts/chartdraw"

	"tercet.dev/tercet/bench"
)

// A Timeline is a chart of acknowledgements a second, with bands for what happened meanwhile.
type Timeline struct {
	Title string
	// Counts has the acknowledgements in each interval of bench.TimelineEvery.
	Counts []int64
	Bands  []Band
	// Ceiling, unless it is 0, cuts off higher rates, so that a burst does not flatten the rest.
	Ceiling float64
}

// A Band marks a span of time.
type Band struct {
	Kind    BandKind
	At, For time.Duration
	Label   string
}

// A BandKind is a class of the style sheet.
type BandKind string

// The kinds of band.
const (
	Fault  BandKind = "fault"
	Failed BandKind = "failed"
	Pause  BandKind = "pause"
	Lost   BandKind = "lost"
)

// lanes are the rows above the chart, from the top. Each has the bands of one kind, and appears only if there are any.
var lanes = []struct {
	kind   BandKind
	legend string
}{{Fault, "fault"}, {Failed, "requests failed"}, {Pause, "no acknowledgement"}, {Lost, "acknowledged, then lost"}}

const (
	chartWidth, plotHeight, laneHeight = 900, 150, 24
	// pointsMax keeps a long run's line smooth and its file small.
	pointsMax = 200
)

// style leaves the colours to the page's style sheet. The library draws only what has a colour of its own.
func style(class string) chartdraw.Style {
	ink := chartdraw.ColorBlack
	return chartdraw.Style{
		ClassName: class, StrokeColor: ink, FillColor: ink, StrokeWidth: 1, FontSize: 9, FontColor: ink,
	}
}

// kinds returns the indexes of the lanes that have bands.
func (t Timeline) kinds() (used []int) {
	for i, lane := range lanes {
		if slices.ContainsFunc(t.Bands, func(b Band) bool { return b.Kind == lane.kind }) {
			used = append(used, i)
		}
	}
	return used
}

// line returns the rate as steps. It is filled like the area below it, so it begins and ends on the axis.
func (t Timeline) line() chartdraw.ContinuousSeries {
	line := chartdraw.ContinuousSeries{Style: style("rate"), XValues: []float64{0}, YValues: []float64{0}}
	at := 0.0
	for counts := range slices.Chunk(t.Counts, 1+len(t.Counts)/pointsMax) {
		var sum int64
		for _, n := range counts {
			sum += n
		}
		seconds := float64(len(counts)) * bench.TimelineEvery.Seconds()
		rate := min(float64(sum)/seconds, cmp.Or(t.Ceiling, math.MaxFloat64))
		line.XValues, line.YValues = append(line.XValues, at, at+seconds), append(line.YValues, rate, rate)
		at += seconds
	}
	line.XValues, line.YValues = append(line.XValues, at), append(line.YValues, 0)
	return line
}

// svg draws the chart.
func (t Timeline) svg() (string, error) {
	hidden, line, top := chartdraw.Hidden(), t.line(), 8+laneHeight*len(t.kinds())
	graph := chartdraw.Chart{
		Width: chartWidth, Height: top + plotHeight, Series: []chartdraw.Series{line},
		Background:     chartdraw.Style{ClassName: "blank", Padding: chartdraw.Box{Top: top, Left: 12, Right: 4, Bottom: 2, IsSet: true}},
		Canvas:         chartdraw.Style{ClassName: "blank"},
		XAxis:          chartdraw.XAxis{Style: style("axis"), GridMajorStyle: hidden, GridMinorStyle: hidden},
		YAxis:          chartdraw.YAxis{Style: style("axis"), GridMajorStyle: hidden, GridMinorStyle: hidden, Zero: chartdraw.GridLine{Style: hidden}},
		YAxisSecondary: chartdraw.HideYAxis(),
	}
	const steps = 3
	for i, step := 0, roundUp(slices.Max(line.YValues)/steps); i <= steps; i++ {
		graph.YAxis.Ticks = append(graph.YAxis.Ticks, chartdraw.Tick{Value: float64(i) * step, Label: bench.FormatCount(float64(i) * step)})
	}
	end := max(1, slices.Max(line.XValues))
	for at, step := 0.0, roundUp(end/12); at < end-step/3; at += step {
		graph.XAxis.Ticks = append(graph.XAxis.Ticks, chartdraw.Tick{Value: at, Label: fmt.Sprintf("%.0f s", at)})
	}
	graph.XAxis.Ticks = append(graph.XAxis.Ticks, chartdraw.Tick{Value: end})
	graph.Elements = []chartdraw.Renderable{func(r chartdraw.Renderer, plot chartdraw.Box, defaults chartdraw.Style) {
		for row, lane := range t.kinds() {
			t.drawLane(r, plot, defaults, lanes[lane].kind, row*laneHeight, end)
		}
	}}
	var svg strings.Builder
	err := graph.Render(chartdraw.SVG, &svg)
	return svg.String(), err
}

// drawLane draws the bands of one kind from their lane down through the plot. It leaves out a label that has no room.
func (t Timeline) drawLane(r chartdraw.Renderer, plot chartdraw.Box, defaults chartdraw.Style, kind BandKind, top int, seconds float64) {
	x := func(at time.Duration) int { return plot.Left + int(min(1, at.Seconds()/seconds)*float64(plot.Width())) }
	text, free := style("label").InheritFrom(defaults), 0
	for _, b := range t.Bands {
		if b.Kind != kind {
			continue
		}
		left, right := x(b.At), max(x(b.At+b.For), x(b.At)+2)
		chartdraw.Draw.Box(r, chartdraw.Box{Left: left, Right: right, Top: top + 15, Bottom: top + 21}, style(string(kind)))
		chartdraw.Draw.Box(r, chartdraw.Box{Left: left, Right: right, Top: top + 21, Bottom: plot.Bottom}, style(string(kind)+" shade"))
		width := chartdraw.Draw.MeasureText(r, b.Label, text).Width()
		left = min(left, chartWidth-width-8)
		if b.Label != "" && left >= free {
			chartdraw.Draw.Text(r, html.EscapeString(b.Label), left, top+11, text) // the library escapes nothing
			free = left + width + 10
		}
	}
}

// roundUp returns the next number of one significant digit, and at least 1.
func roundUp(v float64) float64 {
	magnitude := math.Pow(10, math.Floor(math.Log10(max(v, 1))))
	return magnitude * math.Ceil(max(v, 1)/magnitude)
}

func (d *document) timeline(t Timeline) error {
	d.add(`<figure><figcaption><b>%s</b><br><span class="rate">■</span> acknowledged a second`, t.Title)
	if t.Ceiling > 0 && slices.Contains(t.line().YValues, t.Ceiling) {
		d.add(", shown up to %s", bench.FormatCount(t.Ceiling))
	}
	for _, lane := range t.kinds() {
		d.add(` <span class="%s">■</span> %s`, string(lanes[lane].kind), lanes[lane].legend)
	}
	svg, err := t.svg()
	d.WriteString("</figcaption>\n" + svg + "\n</figure>\n")
	return err
}
