//! Sensor values that resemble two public data sets, or come from their CSV files.

use std::f64::consts::TAU;
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher, Hash};

use anyhow::{Context as _, Result, ensure};

/// About the length of both public sets.
const GENERATED_ROWS: usize = 9_600;

/// A sensor whose level drifts around `mean`. `drift` and `noise` are standard deviations per reading.
struct Sensor {
    mean: f64,
    drift: f64,
    noise: f64,
    /// Readings are multiples of this.
    resolution: f64,
    /// The probability that the sensor repeats its last reading.
    repeats: f64,
}

/// How to generate a data set, or to read it from a file.
pub(super) struct DataSetSpec {
    name: &'static str,
    /// The environment variable that can name a CSV file.
    variable: &'static str,
    sensors: &'static [Sensor],
    decimals: i32,
    /// Whether a whole number is written as `32.0`.
    keeps_point: bool,
}

/// Temperature, humidity, light and CO2 in an office.
pub(super) const ROOM: DataSetSpec = DataSetSpec {
    name: "room",
    variable: "BENCH_ROOM_CSV",
    sensors: &[
        Sensor { mean: 21.0, drift: 0.03, noise: 0.04, resolution: 0.01, repeats: 0.6 },
        Sensor { mean: 30.0, drift: 0.07, noise: 0.04, resolution: 0.01, repeats: 0.33 },
        Sensor { mean: 450.0, drift: 6.0, noise: 6.0, resolution: 0.25, repeats: 0.74 },
        Sensor { mean: 750.0, drift: 3.0, noise: 2.5, resolution: 1.0 / 12.0, repeats: 0.04 },
    ],
    decimals: 2,
    keeps_point: false,
};

/// Two vibrations, current, pressure, two temperatures, voltage and flow of a water pump.
pub(super) const PUMP: DataSetSpec = DataSetSpec {
    name: "pump",
    variable: "BENCH_PUMP_CSV",
    sensors: &[
        Sensor { mean: 0.21, drift: 1e-4, noise: 0.0012, resolution: 1e-6, repeats: 0.0 },
        Sensor { mean: 0.27, drift: 1e-4, noise: 0.0014, resolution: 1e-6, repeats: 0.0 },
        Sensor { mean: 2.4, drift: 0.0, noise: 0.48, resolution: 1e-5, repeats: 0.0 },
        Sensor { mean: 0.11, drift: 0.0, noise: 0.24, resolution: 0.327_927, repeats: 0.0 },
        Sensor { mean: 89.5, drift: 0.02, noise: 0.12, resolution: 1e-4, repeats: 0.0 },
        Sensor { mean: 28.5, drift: 0.003, noise: 0.005, resolution: 1e-4, repeats: 0.13 },
        Sensor { mean: 229.0, drift: 0.0, noise: 11.0, resolution: 1e-3, repeats: 0.0 },
        Sensor { mean: 125.0, drift: 0.04, noise: 0.4, resolution: 0.333, repeats: 0.0 },
    ],
    decimals: 6,
    keeps_point: true,
};

pub(super) struct DataSet {
    pub(super) name: String,
    /// The readings of each sensor, as JSON numbers.
    pub(super) columns: Vec<Vec<String>>,
}

impl DataSetSpec {
    pub(super) fn generate(&self) -> DataSet {
        let columns = (0..self.sensors.len()).map(|column| self.generate_column(column)).collect();
        DataSet { name: self.name.to_owned(), columns }
    }

    pub(super) fn read_or_generate(&self) -> Result<DataSet> {
        match std::env::var(self.variable) {
            Ok(path) => self.read(&path).with_context(|| format!("{}={path}", self.variable)),
            Err(_) => Ok(self.generate()),
        }
    }

    /// Takes the first unquoted numbers of each line after the header, which skips times and quoted row numbers.
    fn read(&self, path: &str) -> Result<DataSet> {
        let mut columns = vec![Vec::new(); self.sensors.len()];
        for line in std::fs::read_to_string(path)?.lines().skip(1) {
            let numbers: Vec<f64> = line.split([',', ';']).filter_map(|field| field.parse().ok()).collect();
            ensure!(numbers.len() >= columns.len(), "expected {} numbers in {line:?}", columns.len());
            for (column, number) in columns.iter_mut().zip(numbers) {
                column.push(self.format(number));
            }
        }
        ensure!(!columns[0].is_empty(), "the file has no readings");
        Ok(DataSet { name: format!("{} (CSV)", self.name), columns })
    }

    fn generate_column(&self, column: usize) -> Vec<String> {
        let Sensor { mean, drift, noise, resolution, repeats } = self.sensors[column];
        let mut deviation = 0.0;
        let mut reading = mean;
        let mut readings = Vec::new();
        for row in 0..GENERATED_ROWS {
            if uniform(("repeat", column, row)) >= repeats {
                deviation = 0.999 * deviation + drift * normal(("drift", column, row));
                let exact = mean + deviation + noise * normal(("noise", column, row));
                reading = (exact / resolution).round() * resolution;
            }
            readings.push(self.format(reading));
        }
        readings
    }

    fn format(&self, number: f64) -> String {
        let scale = 10_f64.powi(self.decimals);
        // Adding zero turns -0 into 0.
        let rounded = (number * scale).round() / scale + 0.0;
        if self.keeps_point { format!("{rounded:?}") } else { rounded.to_string() }
    }
}

/// A random number from 0 to below 1, which is the same for this key in each run.
pub(crate) fn uniform(key: impl Hash) -> f64 {
    let bits = BuildHasherDefault::<DefaultHasher>::new().hash_one(key) as u32;
    f64::from(bits) / 2_f64.powi(32)
}

/// Like [`uniform`], with a standard normal distribution (Box-Muller).
fn normal(key: impl Hash) -> f64 {
    let radius = (-2.0 * (1.0 - uniform((&key, 0))).ln()).sqrt();
    radius * (TAU * uniform((&key, 1))).cos()
}
