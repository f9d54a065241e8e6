mod leader;
mod transitions;
