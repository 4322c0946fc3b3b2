//! Converts between a colour such as `#ff8800` and the coordinates that lights use.
//!
//! A light's brightness is a value of its own, so hue and saturation, and x and y, give the brightest such colour.

use readings::document::{Document, Kind};
use readings::text::excerpt;
use serde::{Deserialize, Serialize};

use crate::template::Datum;

/// From linear RGB to CIE XYZ and back, in the wide gamut of Hue lamps, which Home Assistant assumes too.
const TO_XYZ: [[f64; 3]; 3] =
    [[0.664_511, 0.154_324, 0.162_028], [0.283_881, 0.668_433, 0.047_685], [0.000_088, 0.072_310, 0.986_039]];
const FROM_XYZ: [[f64; 3]; 3] =
    [[1.656_492, -0.354_851, -0.255_038], [-0.707_196, 1.655_397, 0.036_152], [0.051_713, -0.121_364, 1.011_530]];

/// Red, green and blue, from 0 to 1.
type Rgb = [f64; 3];

/// The coordinates that a light takes.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(crate) enum ColorSpace {
    Rgb,
    /// With one or two white channels, which a colour switches off.
    Rgbw,
    Rgbww,
    HueSaturation,
    Xy,
}

impl ColorSpace {
    /// With Home Assistant's names, the most exact one first.
    pub(crate) const ALL: [(&str, Self); 5] = [
        ("rgb", Self::Rgb),
        ("rgbw", Self::Rgbw),
        ("rgbww", Self::Rgbww),
        ("hs", Self::HueSaturation),
        ("xy", Self::Xy),
    ];

    /// For each coordinate, its key in JSON and its variable in a command's template.
    pub(crate) fn coordinates(self) -> &'static [(&'static str, &'static str)] {
        match self {
            Self::Rgb => &[("r", "red"), ("g", "green"), ("b", "blue")],
            Self::Rgbw => &[("r", "red"), ("g", "green"), ("b", "blue"), ("w", "white")],
            Self::Rgbww => &[("r", "red"), ("g", "green"), ("b", "blue"), ("c", "cold_white"), ("w", "warm_white")],
            Self::HueSaturation => &[("h", "hue"), ("s", "sat")],
            Self::Xy => &[("x", "x"), ("y", "y")],
        }
    }

    /// Reads coordinates from a JSON object, or from a list such as `255,136,0`. Returns `None` for black, and for an
    /// object without them, because the light then shows no colour.
    pub(crate) fn read(self, text: &str) -> Result<Option<String>, String> {
        let document = Document::parse(text).ok().filter(|document| document.root().kind() == Kind::Object);
        let numbers: Option<Vec<f64>> = if let Some(document) = &document {
            let fields = self.coordinates().iter().map_while(|(key, _)| document.root().field(key));
            fields.map(|field| Datum::from_json(field).to_number()).collect()
        } else {
            text.split(',').map(|part| Datum::new(Kind::Unquoted, part).to_number()).collect()
        };
        let rgb = match (self, numbers.as_deref()) {
            (Self::Rgb | Self::Rgbw | Self::Rgbww, Some(&[red, green, blue, ..])) => {
                [red, green, blue].map(|channel| channel / 255.0)
            }
            (Self::HueSaturation, Some(&[hue, saturation])) => from_hue_saturation(hue, saturation / 100.0),
            (Self::Xy, Some(&[x, y])) => from_xy(x, y),
            _ if document.is_some() => return Ok(None),
            _ => return Err(format!("{} is not a colour", excerpt(text))),
        };
        let [red, green, blue] = rgb.map(|channel| (channel * 255.0).round() as u8);
        Ok(([red, green, blue] != [0; 3]).then(|| format!("#{red:02x}{green:02x}{blue:02x}")))
    }

    /// Returns the variables of a command's template, in the order of [`Self::coordinates`].
    pub(crate) fn variables(self, color: &str) -> Result<Vec<(&'static str, Datum)>, String> {
        let bytes = parse(color).ok_or("it takes a colour other than black, such as #ff8800")?.map(f64::from);
        let rgb = bytes.map(|channel| channel / 255.0);
        let numbers = match self {
            Self::Rgb | Self::Rgbw | Self::Rgbww => [&bytes[..], &[0.0, 0.0]].concat(),
            Self::HueSaturation => to_hue_saturation(rgb).into(),
            Self::Xy => to_xy(rgb).into(),
        };
        let rounded = numbers.into_iter().map(|number| Datum::number((number * 1e4).round() / 1e4));
        Ok(self.coordinates().iter().map(|(_, variable)| *variable).zip(rounded).collect())
    }
}

fn parse(color: &str) -> Option<[u8; 3]> {
    let is_valid = |digits: &&str| digits.len() == 6 && digits.bytes().all(|digit| digit.is_ascii_hexdigit());
    let digits = color.strip_prefix('#').filter(is_valid)?;
    let number = u32::from_str_radix(digits, 16).ok().filter(|number| *number != 0)?;
    let [_, red, green, blue] = number.to_be_bytes();
    Some([red, green, blue])
}

fn brightest(rgb: Rgb) -> f64 {
    rgb.into_iter().fold(0.0, f64::max)
}

/// In degrees and percent.
fn to_hue_saturation(rgb @ [red, green, blue]: Rgb) -> [f64; 2] {
    let max = brightest(rgb);
    let chroma = max - rgb.into_iter().fold(1.0, f64::min);
    let sector = if chroma <= 0.0 {
        0.0
    } else if red >= max {
        (green - blue) / chroma
    } else if green >= max {
        (blue - red) / chroma + 2.0
    } else {
        (red - green) / chroma + 4.0
    };
    [(sector * 60.0).rem_euclid(360.0), chroma / max * 100.0]
}

fn from_hue_saturation(hue: f64, saturation: f64) -> Rgb {
    [5.0, 3.0, 1.0].map(|offset| {
        let sector = (offset + hue / 60.0).rem_euclid(6.0);
        1.0 - saturation * sector.min(4.0 - sector).clamp(0.0, 1.0)
    })
}

fn to_xy(rgb: Rgb) -> [f64; 2] {
    let to_linear = |srgb: f64| if srgb > 0.040_45 { ((srgb + 0.055) / 1.055).powf(2.4) } else { srgb / 12.92 };
    let [x, y, z] = multiply(TO_XYZ, rgb.map(to_linear));
    [x / (x + y + z), y / (x + y + z)]
}

fn from_xy(x: f64, y: f64) -> Rgb {
    let to_srgb =
        |linear: f64| if linear > 0.003_130_8 { 1.055 * linear.powf(1.0 / 2.4) - 0.055 } else { linear * 12.92 };
    let linear = multiply(FROM_XYZ, [x, y, 1.0 - x - y]);
    linear.map(|channel| to_srgb(channel / brightest(linear)))
}

fn multiply(matrix: [[f64; 3]; 3], vector: [f64; 3]) -> [f64; 3] {
    matrix.map(|row| row.iter().zip(vector).map(|(factor, number)| factor * number).sum())
}
