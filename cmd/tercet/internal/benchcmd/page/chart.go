package page

import (
	"fmt"
	"math"
	"slices"
	"strings"

	"github.com/go-analyze/charts/chartdraw"

	"tercet.dev/tercet/bench"
)

// A Chart has either bars or a line. Its SVG holds only numbers, so that no text is left to the library to escape.
type Chart struct {
	Title string
	// Bars has one or two series of equal length, whose bars take turns.
	Bars []Series
	// Line has a value for each Step seconds.
	Line []float64
	Step float64
}

// A Series is named in the chart's legend.
type Series struct {
	Name   string
	Values []float64
}

const chartWidth, chartHeight = 420, 170

// style leaves the colours to the page's style sheet. The library draws only what has a colour of its own.
func style(class string) chartdraw.Style {
	ink := chartdraw.ColorBlack
	return chartdraw.Style{ClassName: class, StrokeColor: ink, FillColor: ink, StrokeWidth: 1, FontStyle: chartdraw.FontStyle{FontSize: 8.5}}
}

// SVG draws the chart.
func (c Chart) SVG() (string, error) {
	hidden := chartdraw.Hidden()
	graph := chartdraw.Chart{
		Width: chartWidth, Height: chartHeight,
		Background:     chartdraw.Style{ClassName: "blank", Padding: chartdraw.Box{Top: 10, Left: 8, Right: 4, Bottom: 2, IsSet: true}},
		Canvas:         chartdraw.Style{ClassName: "blank"},
		XAxis:          chartdraw.XAxis{Style: style("axis"), GridMajorStyle: hidden, GridMinorStyle: hidden},
		YAxis:          chartdraw.YAxis{Style: style("axis"), GridMajorStyle: hidden, GridMinorStyle: hidden, Zero: chartdraw.GridLine{Style: hidden}},
		YAxisSecondary: chartdraw.HideYAxis(),
	}
	var highest float64
	if c.Bars != nil {
		highest = c.addBars(&graph)
	} else {
		highest = c.addLine(&graph)
	}
	const steps = 3
	for i, step := 0, roundUp(highest/steps); i <= steps; i++ {
		graph.YAxis.Ticks = append(graph.YAxis.Ticks, chartdraw.Tick{Value: float64(i) * step, Label: bench.FormatCount(float64(i) * step)})
	}
	var svg strings.Builder
	err := graph.Render(chartdraw.SVG, &svg)
	return svg.String(), err
}

// addBars draws each bar as a filled line, and returns the highest value.
func (c Chart) addBars(graph *chartdraw.Chart) (highest float64) {
	rounds, width := len(c.Bars[0].Values), 0.7/float64(len(c.Bars))
	for side, series := range c.Bars {
		for round, value := range series.Values {
			left := float64(round) + 0.15 + float64(side)*width
			graph.Series = append(graph.Series, chartdraw.ContinuousSeries{
				Style: style(fmt.Sprint("side", side)), XValues: []float64{left, left + width}, YValues: []float64{value, value},
			})
			highest = max(highest, value)
		}
	}
	graph.XAxis.Ticks = []chartdraw.Tick{{}}
	for round := range rounds {
		graph.XAxis.Ticks = append(graph.XAxis.Ticks, chartdraw.Tick{Value: float64(round) + 0.5, Label: fmt.Sprint(round + 1)})
	}
	graph.XAxis.Ticks = append(graph.XAxis.Ticks, chartdraw.Tick{Value: float64(rounds)})
	return highest
}

func (c Chart) addLine(graph *chartdraw.Chart) (highest float64) {
	// The line is filled like the area below it, so it must begin and end on the axis.
	line := chartdraw.ContinuousSeries{Style: style("side0"), YValues: slices.Concat([]float64{0}, c.Line, []float64{0})}
	for i := range line.YValues {
		line.XValues = append(line.XValues, float64(i)*c.Step)
	}
	graph.Series = []chartdraw.Series{line}
	end := slices.Max(line.XValues)
	for at, step := 0.0, roundUp(end/6); at < end+step; at += step {
		graph.XAxis.Ticks = append(graph.XAxis.Ticks, chartdraw.Tick{Value: at, Label: fmt.Sprintf("%.0f s", at)})
	}
	return slices.Max(line.YValues)
}

// roundUp returns the next number of one significant digit, and at least 1.
func roundUp(v float64) float64 {
	magnitude := math.Pow(10, math.Floor(math.Log10(max(v, 1))))
	return magnitude * math.Ceil(max(v, 1)/magnitude)
}
